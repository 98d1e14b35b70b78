//go:build linux

package daemon_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/onsi/gomega"

	"towtank/agent/cnicall"
	"towtank/agent/shell"
	"towtank/sim/kube"
)

const tenantObjects = `
apiVersion: v1
kind: Namespace
metadata: {name: %[1]s}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: %[1]s}
spec: {nodeName: n1, containers: [{name: c, image: c}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: %[1]s, labels: {app: web}}
spec: {nodeName: n2, containers: [{name: c, image: c}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: %[1]s}
spec: {selector: {app: web}, ports: [{name: http, port: 80}, {name: dns, port: 53, protocol: UDP}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-web, namespace: %[1]s}
spec: {podSelector: {}, egress: [{to: [{podSelector: {matchLabels: {app: web}}}]}]}
`

// deniedPerNamespace is the number of denied connections in each Namespace. 300 Namespaces just fill the agent's 8,192
// connection records, so that their growth is not mistaken for a leak.
const deniedPerNamespace = 28

// BenchmarkNamespaceChurn creates and deletes 1,500 Namespaces, and reads the live heap of the program TOWTANK_AGENT
// after every 300. It fails if the heap grows by a tenth after the agent's list of writes has filled. With -artifacts,
// go test keeps the heap profiles.
func BenchmarkNamespaceChurn(b *testing.B) {
	program := os.Getenv("TOWTANK_AGENT")
	if program == "" {
		b.Skip("TOWTANK_AGENT does not say which program to measure")
	}
	node := newBenchNode(b, "churn")
	o := node.options
	c := exec.Command(program, "--node", "n1", "--kubeconfig", node.serveAPI(b),
		"--settings", node.file(b, "settings.yaml", "networkPolicy: enforce"),
		"--ovs-run-dir", filepath.Dir(o.Database), "--cni-socket", o.Socket, "--status-socket", o.StatusSocket,
		"--state-dir", o.StateDir, "--address-dir", o.AddressDir)
	var err error
	node.do(func() { err = c.Start() })
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = errors.Join(c.Process.Kill(), c.Wait()) })
	settled(b, o.StatusSocket, node.api)
	pod := namespace(b, node.name+"-client")
	var whenFull float64
	for i := 1; i <= 1500; i++ {
		node.runTenant(b, pod, i)
		if i%300 != 0 {
			continue
		}
		report := settled(b, o.StatusSocket, node.api)
		heap := node.liveHeapMB(b, fmt.Sprintf("heap-%d.pprof", i))
		b.Logf("%d Namespaces, %d writes, %d denied packets: %.2f MB", i, report.LastWrite, report.Denied, heap)
		b.ReportMetric(heap, fmt.Sprint("MB-after-", i))
		if whenFull == 0 && i <= 1200 && report.LastWrite >= 10_000 {
			whenFull = heap
		}
		if whenFull != 0 && heap > 1.1*whenFull {
			b.Errorf("the live heap has grown from %.2f to %.2f MB", whenFull, heap)
		}
	}
	if whenFull == 0 {
		b.Error("the list of writes was not full after 1,200 Namespaces, so nothing was compared")
	}
	b.ReportMetric(0, "ns/op")
}

// runTenant creates Namespace number i, sends denied packets from its local Pod, and deletes the Namespace. The Pod
// uses the network namespace pod.
func (node *realNode) runTenant(b *testing.B, pod *thread, i int) {
	g := gomega.NewWithT(b)
	name := fmt.Sprintf("tenant-%04d", i)
	cni := func(verb string) {
		a := cnicall.Send(b.Context(), node.options.Socket, cnicall.Request{Command: verb, Ifname: "eth0",
			ContainerID: name, Netns: "/run/netns/" + pod.name, PodNamespace: name, PodName: "client"})
		g.Expect(a.Code).To(gomega.BeZero(), "%s: %+v", verb, a)
	}
	denied := func() uint64 {
		var r shell.Report
		g.Expect(shell.Ask(b.Context(), node.options.StatusSocket, "/status", &r)).To(gomega.Succeed())
		return r.Denied
	}
	var err error
	node.apply(b, fmt.Sprintf(tenantObjects, name))
	node.api.Do(func(c *kube.Cluster) {
		ip := netip.AddrFrom4([4]byte{10, 100, byte(i >> 8), byte(i)})
		err = errors.Join(c.SetPodIPs(name, "web", []netip.Addr{ip}), c.SetPodReady(name, "web", true))
	})
	g.Expect(err).To(gomega.Succeed())
	cni("ADD")

	var socket *net.UDPConn
	pod.do(func() { socket, err = net.ListenUDP("udp4", nil) })
	g.Expect(err).To(gomega.Succeed())
	before := denied()
	g.Eventually(func(g gomega.Gomega) { // The first packets of a new port may be lost.
		for port := range deniedPerNamespace {
			_, err := socket.WriteToUDP(nil, &net.UDPAddr{IP: net.IPv4(172, 18, 0, 11), Port: 9000 + port})
			g.Expect(err).To(gomega.Succeed())
		}
		g.Eventually(denied, "500ms", "5ms").Should(gomega.BeNumerically(">=", before+deniedPerNamespace))
	}, "30s").Should(gomega.Succeed())

	cni("DEL")
	node.api.Do(func(c *kube.Cluster) { err = c.Delete(kube.KindNamespace, "", name) })
	g.Expect(errors.Join(err, socket.Close())).To(gomega.Succeed())
}

// liveHeapMB returns the size of the agent's live heap, and saves its profile as an artifact with the given name.
func (node *realNode) liveHeapMB(tb testing.TB, name string) float64 {
	response, err := cnicall.Client(node.options.StatusSocket).Get("http://agent/heap")
	if err != nil {
		tb.Fatal(err)
	}
	profile, readErr := io.ReadAll(response.Body)
	size, err := strconv.ParseFloat(response.Header.Get("Live-Heap-Bytes"), 64)
	file := filepath.Join(tb.ArtifactDir(), name)
	if err := errors.Join(err, readErr, response.Body.Close(), os.WriteFile(file, profile, 0o600)); err != nil {
		tb.Fatal(err)
	}
	return size / 1e6
}
