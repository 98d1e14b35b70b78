//go:build linux

package netns

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/e2e/incluster"
	"towtank/e2e/machine/space"
	"towtank/internal/peer"
	"towtank/internal/remote"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// podAccess gives the incluster backend access to the Pods of a netns cluster, whose kubelet does not implement exec.
type podAccess struct {
	*testing.T
	c    *cluster
	path string // directory with the programs that are available in Pods
}

// spaceOf returns the namespace of a Pod, or that of its node.
func (i *podAccess) spaceOf(namespace, pod string) (*space.Space, error) {
	o, _ := i.c.get(kube.KindPod, namespace, pod).(*corev1.Pod)
	if o == nil {
		return nil, fmt.Errorf("there is no Pod %s/%s", namespace, pod)
	}
	if o.Spec.HostNetwork {
		return i.c.machine(o.Spec.NodeName).space, nil
	}
	if s := i.c.containers.spaceOf(namespace + "/" + pod); s != nil {
		return s, nil
	}
	return nil, fmt.Errorf("Pod %s/%s does not run", namespace, pod)
}

// Peer returns the peer process that already runs in the Pod, and the Pod's MTU.
func (i *podAccess) Peer(namespace, pod string) (*peer.Client, int, error) {
	s, err := i.spaceOf(namespace, pod)
	if err != nil {
		return nil, 0, err
	}
	return s.Peer, 1450, nil
}

func (i *podAccess) Exec(namespace, pod string, command ...string) (io.WriteCloser, *bufio.Reader, error) {
	s, err := i.spaceOf(namespace, pod)
	if err != nil {
		return nil, nil, err
	}
	in, toCommand, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	fromCommand, out, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	node := i.c.get(kube.KindPod, namespace, pod).(*corev1.Pod).Spec.NodeName
	p, err := s.Start([]string{"PATH=" + i.path + ":" + os.Getenv("PATH"), "AGENT=" + i.c.machine(node).statusSocket()},
		in, out,
		command...)
	_, _ = in.Close(), out.Close()
	if err != nil {
		return nil, nil, err
	}
	go func() {
		<-p.Ended
		if p.Err != nil {
			i.Logf("%s: %v: %s", command, p.Err, p.Log)
		}
	}()
	return toCommand, bufio.NewReader(fromCommand), nil
}

func (i *podAccess) Here(netip.Addr) (*peer.Client, netip.Addr, error) {
	x := i.c.external("here")
	return x.space.Peer, x.addr(false), nil
}

// newRealisticCluster creates two nodes, and the agent's DaemonSet and ConfigMap that a real cluster would have.
func newRealisticCluster(t *testing.T) (*cluster, *podAccess) {
	t.Helper()
	p, err := ourPrograms()
	if err != nil {
		t.Fatal(err)
	}
	c, err := newCluster(lang.DefaultOptions(), p)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.close)
	i := &podAccess{T: t, c: c, path: t.TempDir()}
	shim := fmt.Sprintf("#!/bin/sh\nexec %s \"$@\" --status-socket \"$AGENT\"\n", p.agent)
	if err := os.WriteFile(filepath.Join(i.path, "towtank-agent"), []byte(shim), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := c.addExternal(sim.ExternalConfig{Name: "here",
		Addrs: []netip.Addr{netip.MustParseAddr("172.18.0.7")}}); err != nil {
		t.Fatal(err)
	}
	settings := `apiVersion: v1
kind: ConfigMap
metadata: {name: towtank-agent, namespace: kube-system}
data:
  settings.yaml: |
    serviceCIDRs: [10.96.0.0/16]
    proxyAll: true
`
	settings += `---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: towtank-agent, namespace: kube-system}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}}
  template:
    metadata: {labels: *labels}
    spec: {hostNetwork: true, containers: [{name: agent, image: towtank, ports: [{containerPort: 10351}]}]}
`
	for _, name := range []string{"one", "two"} {
		if err := c.addNode(kube.NodeConfig{Name: name}); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.do(func(k *kube.Cluster) error {
		_, err := k.Apply([]byte(settings), "settings.yaml")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if err := c.settle(0); err != nil {
		t.Fatal(err)
	}
	return c, i
}

// applyReadinessGates keeps the Ready condition of Pods in line with their readiness gates until quit is closed. The
// simulated kubelet does not implement these gates.
func applyReadinessGates(c *cluster, quit <-chan struct{}) {
	for {
		select {
		case <-quit:
			return
		case <-time.After(20 * time.Millisecond):
		}
		c.api.Do(func(k *kube.Cluster) {
			for _, x := range k.List(kube.KindPod) {
				p := x.(*corev1.Pod)
				ready := map[corev1.PodConditionType]bool{}
				for _, condition := range p.Status.Conditions {
					ready[condition.Type] = condition.Status == corev1.ConditionTrue
				}
				for _, g := range p.Spec.ReadinessGates {
					if now := ready[corev1.ContainersReady] && ready[g.ConditionType]; now != ready[corev1.PodReady] {
						_ = k.SetPodCondition(p.Namespace, p.Name, corev1.PodReady, now) // gone meanwhile
					}
				}
			}
		})
	}
}

// TestInACluster runs the backend for real clusters against netns nodes, using only the Kubernetes API.
// TOWTANK_SCENARIOS selects other scenario files.
func TestInACluster(t *testing.T) {
	requireNodes(t)
	c, in := newRealisticCluster(t)
	quit := make(chan struct{})
	defer close(quit)
	go applyReadinessGates(c, quit)
	l, err := c.serveAPI(nil)
	if err != nil {
		t.Fatal(err)
	}
	kubeconfig := filepath.Join(in.path, "kubeconfig")
	if err := c.api.WriteKubeconfig(kubeconfig, "operator", "https://"+l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	way, err := remote.Connect(kubeconfig, "")
	if err != nil {
		t.Fatal(err)
	}
	site, err := incluster.Open(incluster.Settings{Free: "172.18.0.30-172.18.0.250"}, way, in)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		site.Close()
		c.api.Do(func(k *kube.Cluster) {
			for _, kind := range []kube.Kind{kube.KindNamespace, kube.KindPod, kube.KindEgress,
				kube.KindExternalIPPool} {
				for _, o := range k.List(kind) {
					if m := o.(metav1.Object); strings.HasPrefix(m.GetNamespace()+m.GetName(), "tt") {
						t.Errorf("%s %s/%s is left", kind, m.GetNamespace(), m.GetName())
					}
				}
			}
		})
	}()
	files := strings.Fields(os.Getenv("TOWTANK_SCENARIOS"))
	if len(files) == 0 {
		files = []string{"pods/PD-01-add-and-del", "services/S-011-tcp-and-udp-on-one-port",
			"egress/E-010-pod-joins-egress"}
	}
	for _, name := range files {
		t.Run(name, func(t *testing.T) {
			path := "../../scenarios/" + name + ".scenario"
			data, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			f, err := lang.ParseBeside(path, data, lang.FilesIn(filepath.Dir(path)))
			if err != nil {
				t.Fatal(err)
			}
			var b bytes.Buffer
			end, err := site.Run(f, runner.Options{}, &report.Text{W: &b, Verbose: true})
			if err != nil || end.Outcome != runner.Pass {
				t.Errorf("%s %v\n%s", end.Outcome, err, b.String())
			} else if testing.Verbose() {
				t.Log("\n" + b.String())
			}
			t.Logf("%s %s %s", end.Outcome, end.Wall, end.Why)
		})
	}
}
