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

	"towtank/e2e/peer"
)

// The rows of the table.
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

// try is one thing that a client asks.
type try struct {
	what string
	from *client
	to   string
	node string // that has what is asked, "" if that may be any
	// service is the Service behind an address, "" if it is not ours.
	service string
	flow    peer.Flow
	// A Service is asked several times, as each time another Pod answers. Not all answers may be of one, if there are more.
	times int
	more  bool
	// name is asked for in DNS, in place of a flow, and is to have these addresses.
	name string
	want []netip.Addr
	// source is the address that a host outside is to see.
	source netip.Addr

	ok      bool
	skipped bool // the run timed out before it had a result
	result  peer.Result
	err     error // of the peer, or of DNS
}

// tries has what each client asks, in the order of the table.
func (s *space) tries(clients []*client, nodes []corev1.Node, f *facts, outside netip.AddrPort) []*try {
	var out []*try
	add := func(t try) {
		t.times = max(t.times, 1)
		t.flow.Proto = cmp.Or(t.flow.Proto, "tcp")
		t.flow.Token = "check"
		out = append(out, &t)
	}
	for _, from := range clients {
		for i := range nodes {
			n := &nodes[i]
			kubelet := uint16(n.Status.DaemonEndpoints.KubeletEndpoint.Port)
			for _, ip := range internal(n) {
				if n.Name != from.node && kubelet != 0 {
					flow := peer.Flow{To: ip, Port: kubelet, HTTP: true}
					add(try{what: rowNodes, from: from, to: ip.String(), node: n.Name, flow: flow})
				}
			}
		}
	}
	for _, from := range clients {
		for _, to := range clients {
			if !to.pod || to == from {
				continue
			}
			for _, ip := range to.ips {
				add(try{what: rowPods, from: from, to: to.name, node: to.node, flow: peer.Flow{To: ip, Port: port}})
				if size := min(from.mtu, to.mtu); from.pod && size > 0 {
					flow := peer.Flow{Proto: "udp", To: ip, Port: port, Size: size, DF: true}
					add(try{what: rowFull, from: from, to: to.name, node: to.node, flow: flow})
				}
			}
		}
	}
	// Offload belongs to a network card, so it is enough that each node sends once and receives once.
	pods := slices.DeleteFunc(slices.Clone(clients), func(c *client) bool { return !c.pod })
	for i, from := range pods {
		if to := pods[(i+1)%len(pods)]; to != from {
			for _, ip := range to.ips {
				add(try{what: rowBulk, from: from, to: to.name, node: to.node, flow: peer.Flow{To: ip, Port: port}})
			}
		}
	}
	ips := addresses(s.service.Spec.ClusterIPs)
	const often = 8
	name := s.name + "/" + service
	served := len(pods)
	for _, from := range clients {
		for _, ip := range ips {
			for _, p := range [][2]string{{rowTCP, "tcp"}, {rowUDP, "udp"}} {
				flow := peer.Flow{Proto: p[1], To: ip, Port: port}
				add(try{what: p[0], from: from, to: ip.String(), service: name, times: often, more: served > 1, flow: flow})
			}
		}
		for i := range nodes {
			for _, ip := range internal(&nodes[i]) {
				flow := peer.Flow{To: ip, Port: uint16(s.service.Spec.Ports[0].NodePort)}
				at := fmt.Sprintf("%s:%d", ip, flow.Port)
				add(try{what: rowNodePort, from: from, to: at, node: nodes[i].Name, service: name, times: often,
					more: served > 1, flow: flow})
			}
		}
		if from.pod {
			add(try{what: rowDNS, from: from, to: service + "." + s.name, name: service + "." + s.name, want: ips})
		}
		for _, ip := range f.api {
			add(try{what: rowAPI, from: from, to: ip.String(), flow: peer.Flow{To: ip.Addr(), Port: ip.Port(), HTTP: true}})
		}
		if outside.IsValid() {
			flow := peer.Flow{To: outside.Addr(), Port: outside.Port(), HTTP: true, Path: "/clientip"}
			add(try{what: rowOutside, from: from, to: outside.String(), flow: flow})
		}
	}
	slices.SortStableFunc(out, func(a, b *try) int { return slices.Index(rows, a.what) - slices.Index(rows, b.what) })
	return out
}

var rows = []string{rowNodes, rowPods, rowFull, rowBulk, rowTCP, rowUDP, rowNodePort, rowDNS, rowAPI, rowOutside}

// internal are the addresses by which the nodes know each other.
func internal(n *corev1.Node) (out []netip.Addr) {
	for _, a := range n.Status.Addresses {
		if a.Type == corev1.NodeInternalIP {
			out = append(out, addresses([]string{a.Address})...)
		}
	}
	return out
}

// atOnce is how many questions one client has under way.
const atOnce = 16

// run has all tried, and what fails again until so long has passed.
func run(ctx context.Context, list []*try, patience time.Duration) {
	end := time.Now().Add(patience)
	room := map[*client]chan struct{}{}
	for _, t := range list {
		if room[t.from] == nil {
			room[t.from] = make(chan struct{}, atOnce)
		}
	}
	var wait sync.WaitGroup
	for _, t := range list {
		wait.Go(func() {
			t.skipped = true
			for {
				room[t.from] <- struct{}{}
				t.askWithin(ctx)
				<-room[t.from]
				if t.ok || time.Now().After(end) || ctx.Err() != nil {
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	wait.Wait()
}

// askWithin is ask that ends with the context. A try that is cut off keeps its earlier result, if it has one.
func (t *try) askWithin(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	next := *t
	ask := func() *try {
		next.skipped = false
		next.ask()
		return &next
	}
	if done, ok := unlessDone(ctx, ask); ok {
		*t = *done
	}
}

// maxTimes is how often a Service is asked at most until a second Pod answers. Of two Pods, one is then missed once in
// two billion tries.
const maxTimes = 32

// ask tries once, a Service several times in a row.
func (t *try) ask() {
	t.ok = false
	if t.what == rowBulk {
		t.err = sendBulk(t.from.peer, t.flow)
		t.ok = t.err == nil
		return
	}
	if t.name != "" {
		var got []netip.Addr
		got, t.err = t.from.peer.Resolve(t.name)
		for i := range got {
			got[i] = got[i].Unmap()
		}
		if t.err == nil && !slices.ContainsFunc(t.want, func(ip netip.Addr) bool { return slices.Contains(got, ip) }) {
			t.err = fmt.Errorf("the answer was %v, the Service has %v", got, t.want)
		}
		t.ok = t.err == nil
		return
	}
	names := map[string]bool{}
	for i := 0; i < t.times || (t.more && len(names) == 1 && i < maxTimes); i++ {
		t.result, t.err = t.from.peer.Dial(t.flow)
		// Who resets a connection, because it speaks only TLS, was reached.
		if t.err != nil || (t.result.Verdict != peer.OK && !(t.flow.HTTP && t.result.Reset)) {
			return
		}
		names[t.result.Name] = true
	}
	if t.more && len(names) == 1 {
		t.err = fmt.Errorf("only the Pod on %s answers", t.result.Name)
	}
	t.ok = t.err == nil && (!t.source.IsValid() || t.seen() == t.source.String())
}

// seen is the address that a host outside saw, if it says that.
func (t *try) seen() string {
	body := strings.TrimSpace(t.result.Body)
	if at, err := netip.ParseAddrPort(body); err == nil {
		return at.Addr().Unmap().String()
	}
	if ip, err := netip.ParseAddr(body); err == nil {
		return ip.Unmap().String()
	}
	return ""
}
