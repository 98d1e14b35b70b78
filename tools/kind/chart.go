package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"os/exec"
	"strings"
)

// detectDatapath returns the best value of ovs.datapath for the engine's kernel. It asks in a container, because the
// engine may run in a virtual machine.
func detectDatapath(ovs image) (string, error) {
	return output(docker("run", "--rm", "--privileged", "--network=none", "--volume=/lib/modules:/lib/modules:ro",
		ovs.String(), "detect"))
}

func helm(args ...string) *exec.Cmd {
	cluster := []string{"--kubeconfig", kubeconfig, "--kube-context=kind-" + clusterName, "--namespace=kube-system"}
	return exec.Command("helm", append(args, cluster...)...)
}

// installedValues returns the values that were set for the installed chart, as JSON.
func installedValues() (string, error) {
	releases, err := output(helm("list", "--short", "--filter=^towtank$"))
	if err != nil || releases == "" {
		return "{}", err
	}
	return output(helm("get", "values", "towtank", "--output=json"))
}

// chooseDatapath returns the datapath of the installed values, or else the wanted one, or else the best one.
func chooseDatapath(values, wanted string, ovs image) (string, error) {
	var installed struct{ OVS struct{ Datapath string } }
	if err := json.Unmarshal([]byte(values), &installed); err != nil {
		return "", fmt.Errorf("the values of the installed chart: %w", err)
	}
	datapath := cmp.Or(installed.OVS.Datapath, wanted)
	if datapath == "" {
		return detectDatapath(ovs)
	}
	if wanted != "" && wanted != datapath {
		return "", fmt.Errorf("KIND_DATAPATH is %s, but the cluster has %s; run make kind-down first", wanted, datapath)
	}
	return datapath, nil
}

// installChart installs or upgrades the chart. Values that the user has set since the last run are kept.
func installChart(built images, wantedDatapath string) error {
	values, err := installedValues()
	if err != nil {
		return err
	}
	datapath, err := chooseDatapath(values, wantedDatapath, built.ovs)
	if err != nil {
		return err
	}
	datapathValues := "ovs.datapath=" + datapath
	if datapath == "netdev" {
		datapathValues += ",ovs.bridgedUplink=eth0"
	}
	log.Print("Using ", datapathValues)
	upgrade := helm("upgrade", "--install", "towtank", "deploy/chart", "--values=-",
		"--set="+datapathValues,
		"--set=image.registry="+registry+",image.pullPolicy=Never,image.tag="+built.towtank.tag,
		"--set=ovs.updateStrategy=RollingUpdate,ovs.tag="+built.ovs.tag)
	upgrade.Stdin = strings.NewReader(values)
	_, err = output(upgrade)
	return err
}

// awaitWorkloads waits until the chart's Pods and CoreDNS are up to date and ready.
func awaitWorkloads() error {
	for _, workload := range []string{
		"daemonset/towtank-ovs", "daemonset/towtank-agent", "deployment/towtank-controller", "deployment/coredns",
	} {
		if err := run(kubectl("--namespace=kube-system", "rollout", "status", "--timeout=5m", workload)); err != nil {
			return err
		}
	}
	return nil
}
