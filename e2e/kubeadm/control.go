//go:build linux

package main

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// initConfig is the format string for the configuration of kubeadm init. It departs from kubeadm's defaults where the
// slow virtual machines require it. Its cgroupDriver must match the driver of Debian's containerd.
const initConfig = `apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: %[1]s}]
localAPIEndpoint: {advertiseAddress: %[2]s}
nodeRegistration: {name: control, criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: %[4]s
networking: {podSubnet: ` + podNetwork + `}
apiServer: {extraArgs: [{name: advertise-address, value: %[3]s}]}
controllerManager:
  extraArgs: [{name: leader-elect, value: "false"}, {name: node-monitor-grace-period, value: 10m}]
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
localStorageCapacityIsolation: false
`

// controlRoot returns the directory that kubeadm init uses as its root file system.
func (c *cluster) controlRoot() string { return filepath.Join(c.work, "control") }

func (c *cluster) kubeconfig() string {
	return filepath.Join(c.controlRoot(), "etc/kubernetes/admin.conf")
}

// startControlPlane starts etcd and the Kubernetes control plane as plain processes, and returns the token for kubeadm
// join. It configures them with the phases of kubeadm init that need no kubelet.
func (c *cluster) startControlPlane() (token string, err error) {
	release, err := c.kubernetesVersion()
	if err != nil {
		return "", err
	}
	random := strings.ToLower(rand.Text())
	token = random[:6] + "." + random[6:22]
	if err := os.Mkdir(c.controlRoot(), 0o700); err != nil {
		return "", err
	}
	config := fmt.Appendf(nil, initConfig, token, outsideIP, nodes[0].ip, release)
	if err := os.WriteFile(filepath.Join(c.controlRoot(), "init.yaml"), config, 0o600); err != nil {
		return "", err
	}
	if err := c.initPhases("certs all", "kubeconfig all", "etcd local", "control-plane all"); err != nil {
		return "", err
	}
	for _, name := range []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		if err := c.startStaticPod(name); err != nil {
			return "", err
		}
		if name != "kube-apiserver" {
			continue
		}
		admin := "--kubeconfig=" + filepath.Join(c.controlRoot(), "etc/kubernetes/super-admin.conf")
		err := retry(3*time.Minute, func() error { return c.space.Feed("", "kubectl", admin, "get", "--raw=/readyz") })
		if err != nil {
			return "", err
		}
	}
	if err := c.initPhases("upload-config all", "bootstrap-token", "addon all"); err != nil {
		return "", err
	}
	// Scale CoreDNS down: Pods that wait for a network plugin would use much of a guest's CPU.
	return token, c.space.Feed("", "kubectl", "--kubeconfig="+c.kubeconfig(), "-n", "kube-system", "scale",
		"deployment/coredns", "--replicas=0")
}

func (c *cluster) initPhases(phases ...string) error {
	for _, phase := range phases {
		args := strings.Fields("kubeadm init phase " + phase + " --config /init.yaml --rootfs")
		if _, err := c.space.Run(append(args, c.controlRoot())...); err != nil {
			return err
		}
	}
	return nil
}

// startStaticPod runs a control plane component as a plain process, with the command from the static Pod manifest that
// kubeadm wrote for it.
func (c *cluster) startStaticPod(name string) error {
	manifest, err := os.ReadFile(filepath.Join(c.controlRoot(), "etc/kubernetes/manifests", name+".yaml"))
	if err != nil {
		return err
	}
	var pod corev1.Pod
	if err := yaml.Unmarshal(manifest, &pod); err != nil {
		return fmt.Errorf("the manifest of %s: %w", name, err)
	}
	args := slices.DeleteFunc(pod.Spec.Containers[0].Command, func(arg string) bool {
		flag, _, _ := strings.Cut(arg, "=")
		return name == "etcd" && (flag == "--feature-gates" || flag == "--watch-progress-notify-interval") // 3.6 only
	})
	for i := range args {
		args[i] = strings.Replace(args[i], "=/", "="+c.controlRoot()+"/", 1)
	}
	if name == "kube-controller-manager" { // it would otherwise create its default directory on the host
		args = append(args, "--flex-volume-plugin-dir="+filepath.Join(c.controlRoot(), "flexvolume"))
	}
	return c.startBackground(name, nil, args...)
}
