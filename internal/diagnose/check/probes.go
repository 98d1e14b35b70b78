package check

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/peer"
)

// These are the types of connectivity probe. Each value is also the title of a row in the printed result table.
const (
	rowNodes    = "Nodes"
	rowPods     = "Pods"
	rowFull     = "Pods, full packets"
	rowBulk     = "Pods, bulk TCP"
	rowTCP      = "Service, TCP"
	rowUDP      = "Service, UDP"
	rowNodePort = "Node ports"
	rowDNS      = "DNS"
	rowAPI      = "Kubernetes API"
	rowOutside  = "Outside"
)

// probe is one connectivity test from a client, together with its latest result.
type probe struct {
	row  string
	from *client
	to   string
	node string // the node of the target; "" if it can be any node
	// service is the namespace/name of the test Service if the probe connects to it, and otherwise "".
	service string
	flow    peer.Flow
	// times is the number of connections in one attempt. A Service gets several, because each can reach a different
	// Pod. If wantSeveralBackends is set, the probe fails unless at least two Pods reply.
	times               int
	wantSeveralBackends bool
	// dnsName, if set, makes the probe a DNS lookup instead of a connection. The reply must contain one of wantIPs.
	dnsName string
	wantIPs []netip.Addr
	// wantSource, if valid, is the source address that the external host must see.
	wantSource netip.Addr

	ok      bool
	skipped bool // the run timed out before it had a result
	result  peer.Result
	err     error // an error from the peer or from DNS, or a wrong reply
	// passedAlone is set if the probe failed among the others, and passed in recheck.
	passedAlone bool
}

// planProbes returns the connectivity probes that the given test Pods should run, sorted in the order of the result
// table's rows. The targets are the given nodes, the test Pods on the Pod network, the test Service, DNS and the API
// server. If outsideAddr is valid, the external server at that address is also a target.
func (s *testNamespace) planProbes(
	clients []*client, nodes []corev1.Node, f *clusterState, outsideAddr netip.AddrPort,
) []*probe {
	var out []*probe
	add := func(t probe) {
		t.times = max(t.times, 1)
		t.flow.Proto = cmp.Or(t.flow.Proto, "tcp")
		t.flow.Token = "check"
		out = append(out, &t)
	}
	for _, from := range clients {
		for i := range nodes {
			n := &nodes[i]
			kubelet := uint16(n.Status.DaemonEndpoints.KubeletEndpoint.Port)
			for _, ip := range internalIPs(n) {
				if n.Name != from.node && kubelet != 0 {
					flow := peer.Flow{To: ip, Port: kubelet, HTTP: true}
					add(probe{row: rowNodes, from: from, to: ip.String(), node: n.Name, flow: flow})
				}
			}
		}
	}
	for _, from := range clients {
		for _, to := range clients {
			if !to.inPodNetwork || to == from {
				continue
			}
			for _, ip := range to.ips {
				small := peer.Flow{To: ip, Port: peerPort}
				add(probe{row: rowPods, from: from, to: to.name, node: to.node, flow: small})
				if size := min(from.mtu, to.mtu); from.inPodNetwork && size > 0 {
					flow := peer.Flow{Proto: "udp", To: ip, Port: peerPort, Size: size, DF: true}
					add(probe{row: rowFull, from: from, to: to.name, node: to.node, flow: flow})
				}
			}
		}
	}
	// Offload belongs to a network card, so it is enough that each node sends once and receives once.
	pods := slices.DeleteFunc(slices.Clone(clients), func(c *client) bool { return !c.inPodNetwork })
	for i, from := range pods {
		if to := pods[(i+1)%len(pods)]; to != from {
			for _, ip := range to.ips {
				flow := peer.Flow{To: ip, Port: peerPort}
				add(probe{row: rowBulk, from: from, to: to.name, node: to.node, flow: flow})
			}
		}
	}
	ips := parseAddrs(s.service.Spec.ClusterIPs)
	const serviceDials = 8
	name := s.name + "/" + serviceName
	served := len(pods)
	for _, from := range clients {
		for _, ip := range ips {
			for _, p := range [][2]string{{rowTCP, "tcp"}, {rowUDP, "udp"}} {
				flow := peer.Flow{Proto: p[1], To: ip, Port: peerPort}
				add(probe{
					row: p[0], from: from, to: ip.String(), service: name, flow: flow,
					times: serviceDials, wantSeveralBackends: served > 1,
				})
			}
		}
		for i := range nodes {
			for _, ip := range internalIPs(&nodes[i]) {
				flow := peer.Flow{To: ip, Port: uint16(s.service.Spec.Ports[0].NodePort)}
				at := fmt.Sprintf("%s:%d", ip, flow.Port)
				add(probe{row: rowNodePort, from: from, to: at, node: nodes[i].Name, service: name, times: serviceDials,
					wantSeveralBackends: served > 1, flow: flow})
			}
		}
		if from.inPodNetwork {
			dnsName := serviceName + "." + s.name
			add(probe{row: rowDNS, from: from, to: dnsName, dnsName: dnsName, wantIPs: ips})
		}
		for _, ip := range f.apiAddrs {
			flow := peer.Flow{To: ip.Addr(), Port: ip.Port(), HTTP: true}
			add(probe{row: rowAPI, from: from, to: ip.String(), flow: flow})
		}
		if outsideAddr.IsValid() {
			flow := peer.Flow{To: outsideAddr.Addr(), Port: outsideAddr.Port(), HTTP: true, Path: "/clientip"}
			add(probe{row: rowOutside, from: from, to: outsideAddr.String(), flow: flow})
		}
	}
	slices.SortStableFunc(out, func(a, b *probe) int { return slices.Index(rows, a.row) - slices.Index(rows, b.row) })
	return out
}

var rows = []string{rowNodes, rowPods, rowFull, rowBulk, rowTCP, rowUDP, rowNodePort, rowDNS, rowAPI, rowOutside}

// internalIPs returns the InternalIP addresses of a Node.
func internalIPs(n *corev1.Node) (out []netip.Addr) {
	for _, a := range n.Status.Addresses {
		if a.Type == corev1.NodeInternalIP {
			out = append(out, parseAddrs([]string{a.Address})...)
		}
	}
	return out
}

// maxProbesPerClient limits how many probes one client runs concurrently.
const maxProbesPerClient = 16

// runProbes runs the given probes concurrently, and stores each result in its probe. It retries failed probes until the
// duration retryFor has passed or ctx ends.
func runProbes(ctx context.Context, list []*probe, retryFor time.Duration) {
	end := time.Now().Add(retryFor)
	slots := map[*client]chan struct{}{}
	for _, t := range list {
		if slots[t.from] == nil {
			slots[t.from] = make(chan struct{}, maxProbesPerClient)
		}
	}
	var wait sync.WaitGroup
	for _, t := range list {
		wait.Go(func() {
			t.skipped = true
			for {
				slots[t.from] <- struct{}{}
				t.attemptUntilDone(ctx)
				<-slots[t.from]
				if t.ok || time.Now().After(end) || ctx.Err() != nil {
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	wait.Wait()
}

// attemptUntilDone runs the probe once and stores the result in t, but returns early if ctx ends. In that case the
// probe keeps its previous result, if it has one.
func (t *probe) attemptUntilDone(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	next := *t
	ask := func() *probe {
		next.skipped = false
		next.attempt()
		return &next
	}
	if done, ok := unlessDone(ctx, ask); ok {
		*t = *done
	}
}

// maxServiceDials limits how many connections a probe makes to a Service while it waits for a second backend Pod to
// reply. With two healthy backends, all of these connections reach the same Pod only once in two billion attempts.
const maxServiceDials = 32

// attempt runs the probe once, and stores the result in t. For a Service, one attempt consists of several connections.
func (t *probe) attempt() {
	t.ok = false
	if t.row == rowBulk {
		t.err = sendBulk(t.from.peer, t.flow)
		t.ok = t.err == nil
		return
	}
	if t.dnsName != "" {
		var got []netip.Addr
		got, t.err = t.from.peer.Resolve(t.dnsName)
		for i := range got {
			got[i] = got[i].Unmap()
		}
		resolved := func(ip netip.Addr) bool { return slices.Contains(got, ip) }
		if t.err == nil && !slices.ContainsFunc(t.wantIPs, resolved) {
			t.err = fmt.Errorf("the answer was %v, the Service has %v", got, t.wantIPs)
		}
		t.ok = t.err == nil
		return
	}
	names := map[string]bool{}
	for i := 0; i < t.times || (t.wantSeveralBackends && len(names) == 1 && i < maxServiceDials); i++ {
		t.result, t.err = t.from.peer.Dial(t.flow)
		// A server that resets the connection because it expects TLS counts as reachable.
		reached := t.result.Verdict == peer.OK || (t.flow.HTTP && t.result.Reset)
		if t.err != nil || !reached {
			return
		}
		names[t.result.Name] = true
	}
	if t.wantSeveralBackends && len(names) == 1 {
		t.err = fmt.Errorf("only the Pod on %s answers", t.result.Name)
	}
	t.ok = t.err == nil && (!t.wantSource.IsValid() || t.observedSource() == t.wantSource.String())
}

// observedSource returns the client address that the external host reported in its HTTP response, or "" if the body is
// not an address.
func (t *probe) observedSource() string {
	body := strings.TrimSpace(t.result.Body)
	if at, err := netip.ParseAddrPort(body); err == nil {
		return at.Addr().Unmap().String()
	}
	if ip, err := netip.ParseAddr(body); err == nil {
		return ip.Unmap().String()
	}
	return ""
}
