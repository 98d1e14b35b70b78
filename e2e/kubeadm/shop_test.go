//go:build linux

package main

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/peer"
	"towtank/internal/remote"
)

// egressIP is the only address of the pool in testdata/egress.yaml.
var egressIP = netip.MustParseAddr("192.168.78.150")

// host is one end of a path: a Pod, a node or the outside host, which all serve port 8080, or a Service on port 80.
type host struct {
	traceName string
	ip        netip.Addr
	port      uint16
	peer      *peer.Client
}

// outside returns the peer that acts as the outside host. It is started on the first call.
var outside = sync.OnceValues(func() (*peer.Client, error) {
	client, _, err := new(remote.Cluster).Here(nodes[0].ip)
	return client, err
})

// createShop creates the objects of testdata/shop.yaml, and starts a peer in each Pod.
func (o *operator) createShop(image string) {
	if o.hosts != nil {
		return
	}
	o.run(`sed s/IMAGE/%s/ e2e/kubeadm/testdata/shop.yaml | kubectl apply --server-side -f -
		kubectl -n shop wait --for=condition=Ready pods --all --timeout=%s`, image, waitTimeout)
	api, err := remote.Connect("", "")
	o.Expect(err).NotTo(HaveOccurred())
	here, err := outside()
	o.Expect(err).NotTo(HaveOccurred())
	hosts := map[string]*host{"outside": {outsideIP, netip.MustParseAddr(outsideIP), 8080, here}}
	pods, err := api.Kube.CoreV1().Pods("shop").List(o.t.Context(), metav1.ListOptions{})
	o.Expect(err).NotTo(HaveOccurred())
	for _, pod := range pods.Items {
		h := &host{traceName: "shop/" + pod.Name, ip: netip.MustParseAddr(pod.Status.PodIP), port: 8080}
		if pod.Spec.HostNetwork {
			h.traceName = "node/" + pod.Spec.NodeName
		}
		h.peer, _, err = api.Peer("shop", pod.Name)
		o.Expect(err).NotTo(HaveOccurred())
		hosts[pod.Name] = h
	}
	for name, h := range hosts {
		for _, proto := range []string{"tcp", "udp"} {
			o.Expect(h.peer.Serve(peer.Port{Proto: proto, Port: h.port, Name: name})).To(Succeed())
		}
	}
	services, err := api.Kube.CoreV1().Services("shop").List(o.t.Context(), metav1.ListOptions{})
	o.Expect(err).NotTo(HaveOccurred())
	for _, s := range services.Items {
		ip := netip.MustParseAddr(s.Spec.ClusterIP)
		hosts["svc/"+s.Name] = &host{traceName: "svc/shop/" + s.Name, ip: ip, port: 80}
	}
	o.hosts = hosts
}

// path is a connection between two hosts. to is NAME, or NAME:PORT for another port than the host's own.
type path struct {
	from, to string
	proto    string // "" is TCP
}

func (p path) String() string { return strings.TrimSpace(p.from + " -> " + p.to + " " + p.proto) }

// target returns the destination of p, and a flow to it with a new token.
func (o *operator) target(p path) (*host, peer.Flow) {
	name, other, _ := strings.Cut(p.to, ":")
	to := o.hosts[name]
	port, _ := strconv.Atoi(other)
	flow := peer.Flow{Proto: cmp.Or(p.proto, "tcp"), To: to.ip, Port: cmp.Or(uint16(port), to.port), Token: rand.Text()}
	return to, flow
}

// dial tries the path p once. If the peer itself fails, dial marks the test as failed and returns a result without a
// verdict.
func (o *operator) dial(p path) peer.Result {
	_, flow := o.target(p)
	result, err := o.hosts[p.from].peer.Dial(flow)
	if err != nil {
		o.t.Errorf("%s: %v", p, err)
		return peer.Result{}
	}
	return result
}

// probe dials p and returns a reliable result. An emulated node can stall for longer than a peer waits. So a timeout
// counts as a drop only after three tries during which the same client got replies from both nodes.
func (o *operator) probe(p path) peer.Result {
	controls := []path{{from: p.from, to: "client1"}, {from: p.from, to: "client2"}}
	if p.from == "outside" { // it has no route to Pods
		controls = []path{{from: p.from, to: "node1"}, {from: p.from, to: "node2"}}
	}
	silent := 0
	for range 100 {
		var results [3]peer.Result
		var all sync.WaitGroup
		for i, each := range append([]path{p}, controls...) {
			all.Go(func() { results[i] = o.dial(each) })
		}
		all.Wait()
		if results[1].Verdict == peer.OK && results[2].Verdict == peer.OK {
			silent++
		}
		if results[0].Verdict != peer.Drop || silent == 3 {
			return results[0]
		}
	}
	o.t.Fatalf("%s: the control probes %v get no replies", p, controls)
	return peer.Result{}
}

// addPolicy applies testdata/policy.yaml, and waits until both nodes enforce it.
func (o *operator) addPolicy() {
	o.run("kubectl apply -f e2e/kubeadm/testdata/policy.yaml")
	o.awaitWeb(peer.Drop)
}

func (o *operator) removePolicy() {
	o.run("kubectl delete --ignore-not-found -f e2e/kubeadm/testdata/policy.yaml")
	o.awaitWeb(peer.OK)
}

func (o *operator) awaitWeb(verdict peer.Verdict) {
	for i := range nodes {
		web := fmt.Sprint("web", i+1)
		for _, p := range []path{{from: "client1", to: web}, {from: web, to: "outside"}} {
			o.Eventually(o.probe).WithArguments(p).Should(HaveField("Verdict", verdict), "%s", p)
		}
	}
}
