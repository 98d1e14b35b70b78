//go:build linux

package main

import (
	"bytes"
	"encoding/binary"
	"os"
	"os/exec"
	"time"

	. "github.com/onsi/gomega"
	"golang.org/x/sys/unix"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/e2e/peer"
	"towtank/internal/ground/version"
)

// betweenPods are paths whose packets cross between the nodes only in the tunnel.
var betweenPods = []path{{from: "client1", to: "web2"}, {from: "client2", to: "svc/web1", proto: "udp"}}

// encryption turns encryption on with helm upgrade, and looks at the wire between the guests before and after.
func (o *operator) encryption() {
	o.openShop(version.Image)
	o.Expect(o.readableOnTheWire()).To(BeNumerically(">", 0), "without encryption the capture sees the probes")
	conn := o.open(betweenPods[0])
	for _, mode := range []string{config.EncryptionPreferred, config.EncryptionRequired} {
		o.run(`helm upgrade towtank %s -n kube-system --reuse-values --set settings.encryption=%s
			kubectl -n kube-system rollout status daemonset/towtank-agent --timeout=%s`, chart, mode, patience)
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
	o.Expect(o.readableOnTheWire()).To(BeZero())
	o.addEgress()
	o.run("kubectl delete -f e2e/kubeadm/testdata/egress.yaml")
	o.keysOfOthers()
	out := o.run("towtank check --timeout 10m")
	o.t.Log(out)
	o.Expect(out).To(ContainSubstring("✓ Encryption: required; 2 of 2 nodes"))
}

func (o *operator) agentOn(n node) string {
	return o.run("kubectl -n kube-system get pods -l app.kubernetes.io/component=agent "+
		"--field-selector=spec.nodeName=%s -o jsonpath={.items[0].metadata.name}", n.name)
}

// keysOfOthers has the token of node1's agent write a key to both Nodes, as a dry run.
func (o *operator) keysOfOthers() {
	token := o.run("kubectl -n kube-system create token towtank-agent --bound-object-kind=Pod --bound-object-name=%s",
		o.agentOn(nodes[0]))
	server := o.run("kubectl config view --minify -o jsonpath={.clusters[0].cluster.server}")
	authority := o.t.TempDir() + "/ca.crt"
	o.run("kubectl config view --raw --minify -o jsonpath={..certificate-authority-data} | base64 -d >%s", authority)
	patch := `{"metadata":{"annotations":{"` + boundary.PublicKeyAnnotation + `":"another"}}}`
	write := func(n node) (string, error) {
		out, err := exec.Command("kubectl", "--kubeconfig="+os.DevNull, "--server="+server, "--token="+token,
			"--certificate-authority="+authority, "patch", "node", n.name, "--subresource=status", "--type=merge",
			"--dry-run=server", "-p", patch).CombinedOutput()
		return string(out), err
	}
	out, err := write(nodes[0])
	o.Expect(err).NotTo(HaveOccurred(), out)
	out, err = write(nodes[1])
	o.Expect(err).To(HaveOccurred(), out)
	o.Expect(out).To(ContainSubstring("an agent may change only its own Node"))
}

// readableOnTheWire probes betweenPods, and returns how many frames in this namespace showed a probe's payload. All
// frames between the guests pass here.
func (o *operator) readableOnTheWire() int64 {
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
			if has(peer.QuestionMark) || has(peer.AnswerMark) {
				readable++
			}
		}
	}()
	for _, p := range betweenPods {
		o.Eventually(o.dial).WithArguments(p).Should(HaveField("Verdict", peer.OK), "%s", p)
	}
	const drain = 5 * time.Second // for the frames that are still queued
	o.Expect(capture.SetReadDeadline(time.Now().Add(drain))).To(Succeed())
	o.Expect(<-ended).To(MatchError(os.ErrDeadlineExceeded))
	return readable
}
