package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestKind uses make kind as a user would, and then breaks the cluster. Each step needs the cluster of the first one.
func TestKind(t *testing.T) {
	if os.Getenv("TOWTANK_KIND") == "" || os.Getenv("DOCKER_HOST") == "" {
		t.Skip("part of make test-kind, which starts an engine for it")
	}
	t.Chdir("../..")
	notice, err := os.ReadFile("NOTICE") // testUpdate changes it
	succeed(t, err)
	t.Cleanup(func() { succeed(t, os.WriteFile("NOTICE", notice, 0o644)) })
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"create", makeKind}, {"logs", testLogs}, {"holder", testHolderStops}, {"stopped", testToolsWithStoppedNode},
		{"update", testUpdate}, {"returned", testToolsAfterReturn}, {"crash", testOVSCrashes},
		{"leader", testLeaderStops}, {"resume", makeKind}, {"down", testDown},
	} {
		if !t.Run(step.name, step.test) {
			return
		}
	}
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func must(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := output(cmd)
	succeed(t, err)
	return out
}

func makeKind(t *testing.T) { succeed(t, run(exec.Command("make", "kind"))) }

// workingExample waits until the client leaves with the Egress IP.
func workingExample(t *testing.T) *example {
	t.Helper()
	server, err := addressOf(outside)
	succeed(t, err)
	e := &example{Server: server.Addr()}
	succeed(t, retry(2*time.Minute, e.probe))
	return e
}

// The client keeps connecting while the holder stops. The server's log also has connections whose reply was lost.
func testHolderStops(t *testing.T) {
	e := workingExample(t)
	holder := e.Holder
	since := time.Now().Format(time.RFC3339Nano)
	loop := fmt.Sprintf("until rm /tmp/stop; do curl -s --max-time 1 %s; sleep 0.1; done", e.Server)
	traffic := kubectl("exec", "client", "--", "sh", "-c", loop)
	succeed(t, traffic.Start())
	sources := func() []string {
		out, err := docker("logs", "--since", since, outside).CombinedOutput()
		succeed(t, err)
		isSocatMessage := func(line string) bool { return strings.Contains(line, " ") }
		return slices.DeleteFunc(strings.Split(strings.TrimSpace(string(out)), "\n"), isSocatMessage)
	}
	awaitConnections := func() {
		want := len(sources()) + 20
		succeed(t, retry(time.Minute, func() error {
			if got := len(sources()); got < want {
				return fmt.Errorf("the server saw %d connections, want %d", got, want)
			}
			return nil
		}))
	}
	awaitConnections()
	must(t, docker("stop", holder))
	awaitConnections()
	must(t, kubectl("exec", "client", "--", "touch", "/tmp/stop"))
	succeed(t, traffic.Wait())
	if seen := slices.Compact(sources()); !slices.Equal(seen, []string{e.EgressIP}) {
		t.Errorf("the server saw %v, want only %s", seen, e.EgressIP)
	}
	if workingExample(t).Holder == holder {
		t.Errorf("the status still names %s", holder)
	}
}

// A second run starts the stopped node, and brings a change of both images to the Pods.
func testUpdate(t *testing.T) {
	notice, err := os.ReadFile("NOTICE")
	succeed(t, err)
	const change = "This line was added by make test-kind."
	succeed(t, os.WriteFile("NOTICE", fmt.Appendln(notice, change), 0o644))
	makeKind(t)
	for _, workload := range []string{"daemonset/towtank-agent", "daemonset/towtank-ovs"} {
		must(t, kubectl("-n", "kube-system", "exec", workload, "--", "grep", change, "/usr/share/doc/towtank/NOTICE"))
	}
}

// Containers of Open vSwitch get SIGKILL on the holder: first ovs-vswitchd while kubelet cannot restart it, then all.
func testOVSCrashes(t *testing.T) {
	node := workingExample(t).Holder
	kill := func(containers string) {
		const script = `set -o pipefail; export CONTAINERD_NAMESPACE=k8s.io
			ctr containers list -q "labels.\"io.kubernetes.container.name\"~=\"$0\"" |
			grep -Ff <(ctr tasks list -q) | xargs -n1 -P3 ctr tasks kill --all --signal KILL`
		must(t, docker("exec", node, "bash", "-c", script, containers))
	}
	reachesAPIServer := func() error {
		_, err := output(docker("exec", node, "kubectl", "--kubeconfig=/etc/kubernetes/kubelet.conf",
			"--request-timeout=5s", "get", "--raw=/healthz"))
		return err
	}
	recovers := func() {
		succeed(t, retry(2*time.Minute, reachesAPIServer))
		server := workingExample(t).Server
		succeed(t, retry(2*time.Minute, func() error { return check("--outside", server.String()+":80") }))
	}
	must(t, docker("exec", node, "systemctl", "stop", "kubelet"))
	kill("ovs-vswitchd")
	succeed(t, retry(time.Minute, reachesAPIServer))
	workingExample(t)
	must(t, docker("exec", node, "systemctl", "start", "kubelet"))
	recovers()
	kill("ovs-vswitchd|ovsdb|uplink")
	recovers()
}

func testLeaderStops(t *testing.T) {
	// The leader must be on a worker. If it is on the control plane, its replacement cannot go there.
	must(t, kubectl("cordon", controlPlane))
	must(t, kubectl("-n", "kube-system", "delete", "pods", "--selector=app.kubernetes.io/component=controller",
		"--field-selector=spec.nodeName="+controlPlane))
	must(t, kubectl("uncordon", controlPlane))
	must(t, kubectl("-n", "kube-system", "rollout", "status", "--timeout=2m", "deployment/towtank-controller"))
	var node string
	succeed(t, retry(time.Minute, func() (err error) {
		lease := kubectl("-n", "kube-system", "get", "lease/towtank-controller", "-o=jsonpath={.spec.holderIdentity}")
		pod, _, _ := strings.Cut(must(t, lease), "_")
		node, err = output(kubectl("-n", "kube-system", "get", "pod/"+pod, "-o=jsonpath={.spec.nodeName}"))
		return err
	}))
	must(t, docker("stop", node))
	stopped := time.Now()
	create := kubectl("create", "--filename=-")
	create.Stdin = strings.NewReader(`{"apiVersion": "crd.antrea.io/v1beta1", "kind": "Egress",
		"metadata": {"name": "second"},
		"spec": {"appliedTo": {"podSelector": {"matchLabels": {"app": "second"}}}, "externalIPPool": "example"}}`)
	must(t, create)
	must(t, kubectl("wait", "--timeout=1m", "--for=condition=IPAssigned", "egress/second"))
	t.Logf("%s after %s stopped:\n%s", time.Since(stopped), node, must(t, kubectl("get", "egress")))
	must(t, kubectl("delete", "egress/second"))
}

// make kind-down removes all that make kind created, but no container or image with a similar name.
func testDown(t *testing.T) {
	const bystander = outside + "2"
	must(t, docker("tag", "debian:13-slim", bystander))
	must(t, docker("create", "--name", bystander, bystander, "true"))
	for range 2 {
		must(t, exec.Command("make", "kind-down"))
	}
	if left := must(t, docker("ps", "--all", "--format={{.Names}}")); left != bystander {
		t.Errorf("containers: got %q, want only %s", left, bystander)
	}
	left := must(t, docker("images", "--format={{.Repository}}"))
	if strings.Contains(left, registry) || !strings.Contains(left, bystander) {
		t.Errorf("images: got %q, want %s and none of %s", left, bystander, registry)
	}
	if left := must(t, docker("volume", "list", "--quiet")); left != "" {
		t.Errorf("volumes are left: %s", left)
	}
	if _, err := os.Stat(kubeconfig); err == nil {
		t.Errorf("%s is left", kubeconfig)
	}
}
