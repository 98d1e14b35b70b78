//go:build linux

package main

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"time"

	. "github.com/onsi/gomega"
	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/internal/peer"
	"towtank/lib/version"
)

// betweenPods are paths whose packets cross between the nodes only in the tunnel.
var betweenPods = []path{{from: "client1", to: "web2"}, {from: "client2", to: "svc/web1", proto: "udp"}}

// byEgress are paths from both nodes to the outside. One of them crosses the tunnel to the node with the Egress IP.
var byEgress = []path{{from: "client1", to: "outside"}, {from: "client2", to: "outside"}}

// encryption turns encryption on with helm upgrade, and captures the traffic between the guests before and after.
func (o *operator) encryption() {
	o.createShop(version.Image)
	o.addEgress()
	for _, paths := range [][]path{betweenPods, byEgress} {
		o.Expect(o.countPlaintextFrames(paths)).NotTo(BeZero(), "without encryption the capture sees %s", paths)
	}
	conn := o.open(betweenPods[0])
	for _, mode := range []string{config.EncryptionPreferred, config.EncryptionRequired} {
		o.run(`helm upgrade towtank %s -n kube-system --reuse-values --set settings.encryption=%s \
				--set 'settings.clusterCIDRs={%s}'
			kubectl -n kube-system rollout status daemonset/towtank-agent --timeout=%s`, chart, mode, podNetwork,
			waitTimeout)
		o.Eventually(func() string {
			out, _ := exec.Command("kubectl", "-n", "kube-system", "exec", o.agentOn(nodes[0]), "--", "towtank-agent",
				"status").CombinedOutput()
			return string(out)
		}).Should(MatchRegexp(`encryption +%s, .* published: yes\npeer +node2: encrypted`, mode))
	}
	o.Eventually(func() (peer.Result, error) {
		_, flow := o.target(betweenPods[0])
		return o.hosts[betweenPods[0].from].peer.Send(conn, flow)
	}, "1m").Should(HaveField("Verdict", peer.OK), "a connection from before the rollout")
	o.addEgress()
	o.Expect(o.countPlaintextFrames(slices.Concat(betweenPods, byEgress))).To(BeZero())
	o.run("kubectl delete -f e2e/kubeadm/testdata/egress.yaml")
	o.checkOnlyOwnKeyWritable()
	out := o.run("towtank check --timeout 10m")
	o.t.Log(out)
	o.Expect(out).To(ContainSubstring("✓ Encryption: required; 2 of 2 nodes"))
}

func (o *operator) agentOn(n node) string {
	return o.run("kubectl -n kube-system get pods -l app.kubernetes.io/component=agent "+
		"--field-selector=spec.nodeName=%s -o jsonpath={.items[0].metadata.name}", n.name)
}

// checkOnlyOwnKeyWritable checks, with dry runs, that the token of node1's agent may write the public key annotation of
// node1 but not of node2.
func (o *operator) checkOnlyOwnKeyWritable() {
	token := o.run("kubectl -n kube-system create token towtank-agent --bound-object-kind=Pod --bound-object-name=%s",
		o.agentOn(nodes[0]))
	admin, err := clientcmd.BuildConfigFromFlags("", os.Getenv("KUBECONFIG"))
	o.Expect(err).NotTo(HaveOccurred())
	asAgent := rest.AnonymousClientConfig(admin)
	asAgent.BearerToken = token
	client, err := kubernetes.NewForConfig(asAgent)
	o.Expect(err).NotTo(HaveOccurred())
	patch := `{"metadata":{"annotations":{"` + boundary.PublicKeyAnnotation + `":"another"}}}`
	write := func(n node) error {
		_, err := client.CoreV1().Nodes().Patch(o.t.Context(), n.name, types.MergePatchType, []byte(patch),
			metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}}, "status")
		return err
	}
	o.Expect(write(nodes[0])).To(Succeed())
	o.Expect(write(nodes[1])).To(MatchError(ContainSubstring("an agent may change only its own Node")))
}

// isOutsideTraffic reports whether an Ethernet frame has an IPv4 packet from or to the outside host.
func isOutsideTraffic(frame []byte) bool {
	const source, destination, end = 26, 30, 34
	outside := netip.MustParseAddr(outsideIP).AsSlice()
	return len(frame) >= end &&
		(bytes.Equal(frame[source:destination], outside) || bytes.Equal(frame[destination:end], outside))
}

// countPlaintextFrames probes paths, and returns how many frames between the guests contained a probe's payload in
// clear text. The test can capture them because all such frames cross its network namespace.
func (o *operator) countPlaintextFrames(paths []path) int64 {
	everything := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(everything))
	o.Expect(err).NotTo(HaveOccurred())
	capture := os.NewFile(uintptr(fd), "capture")
	defer capture.Close()
	var readable int64
	ended := make(chan error, 1)
	go func() {
		for frame := make([]byte, 1<<16); ; {
			n, err := capture.Read(frame)
			if err != nil {
				ended <- err
				return
			}
			has := func(mark string) bool { return bytes.Contains(frame[:n], []byte(mark)) }
			if !isOutsideTraffic(frame[:n]) && (has(peer.QuestionMark) || has(peer.AnswerMark)) {
				readable++
			}
		}
	}()
	for _, p := range paths {
		o.Eventually(o.dial).WithArguments(p).Should(HaveField("Verdict", peer.OK), "%s", p)
	}
	const drain = 5 * time.Second // for the frames that are still queued
	o.Expect(capture.SetReadDeadline(time.Now().Add(drain))).To(Succeed())
	o.Expect(<-ended).To(MatchError(os.ErrDeadlineExceeded))
	return readable
}
