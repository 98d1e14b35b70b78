package check

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// servicesPerSettle is how many new connections to addresses of Services are tried after a settle. What
// is not tried now is tried after another one.
const servicesPerSettle = 32

// dial is a new connection to be tried: a client, an address, and the node that decides what becomes
// of it.
type dial struct {
	Target
	src     *sim.Source
	client  reference.Client
	decider *sim.Node
	next    *sim.Node // of an external client
}

// firstPackets is how many packets may be lost on a path that was not used for long: one each way asks for a neighbour.
const firstPackets = 2

// triesOf is how often a connection is tried again: a Service that leads on to others has further paths behind it.
func triesOf(a *reference.Answer) int {
	if a.Nested {
		return 3 * firstPackets
	}
	return firstPackets
}

// targets lists what can be dialled now.
func (c *Checker) targets() []Target {
	var nodes []Host
	for _, n := range c.w.Nodes() {
		h := Host{Name: n.Name()}
		for _, v6 := range []bool{false, true} {
			if a := n.Transport(v6); a.IsValid() {
				h.Addrs = append(h.Addrs, a)
			}
		}
		nodes = append(nodes, h)
	}
	out := c.Targets(nodes, c.opts.ServiceCIDRs)
	for _, t := range out {
		if len(nodes) > 0 && t.Node == nodes[0].Name && t.At.Addr().Is4() { // once for each node port
			t.At, t.Node = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), t.At.Port()), ""
			out = append(out, t)
		}
	}
	return out
}

// clients lists who can dial: Pods and nodes where all is quiet, and external hosts.
func (c *Checker) clients(quiet map[string]bool) []*sim.Source {
	var out []*sim.Source
	for _, key := range c.w.RunningPods() {
		if src, err := c.w.PodSource(key); err == nil && src.NS != nil && src.Node != nil && quiet[src.Node.Name()] {
			out = append(out, src)
		}
	}
	for _, n := range c.w.Nodes() {
		if quiet[n.Name()] {
			out = append(out, c.w.NodeSource(n))
		}
	}
	for _, x := range c.w.Externals() {
		out = append(out, c.w.ExternalSource(x))
	}
	return out
}

// dialOf says how a client dials a target, false if it cannot, or if nothing is said about it. turn
// chooses the node by which an external host goes.
func (c *Checker) dialOf(src *sim.Source, t Target, quiet map[string]bool, turn int) (dial, bool) {
	v6 := t.At.Addr().Is6()
	d := dial{Target: t, src: src}
	caller := Caller{Addr: src.Addr(v6), Pod: src.Pod != ""}
	if !caller.Addr.IsValid() || t.Node != "" && !quiet[t.Node] ||
		t.At.Addr().IsLoopback() && (src.Node == nil || src.Pod != "") {
		return d, false
	}
	if src.Pod == "" && src.Node != nil && src.Node.Process() != nil && !c.opts.ProxyAll {
		return d, false // kube-proxy serves the node, and e2e/kubeproxy judges that by kube-proxy's rules
	}
	at, next := t.Node, ""
	if src.Ext != nil {
		if t.Inner || !c.opts.ProxyAll {
			return d, false
		}
		held := c.w.Holders(t.At.Addr())
		inVLAN := len(held) > 0 && c.view(c.w.Node(held[0])).HasOwnSubnet(t.At.Addr())
		if t.Node == "" && src.Ext.Net() != "" && !inVLAN {
			return d, false // who is asked is what its router knows
		}
		if t.Node == "" && len(held) > 0 {
			// The host asks who has the address, or knows it from an announcement. In another network its router does.
			if len(held) > 1 || !inCIDRs(src.NS.Addresses(), t.At.Addr()) || !quiet[held[0]] || !c.w.GossipSettled() ||
				!c.w.NetworkSettled() {
				return d, false
			}
			at = held[0]
		} else {
			d.next = c.w.Node(t.Node)
			for i := 0; i < len(c.w.Nodes()) && d.next == nil; i++ {
				if n := c.w.Nodes()[(turn+i)%len(c.w.Nodes())]; quiet[n.Name()] {
					d.next = n
				}
			}
			if d.next == nil {
				return d, false
			}
			next = d.next.Name()
		}
		if !c.w.Reachable(src.Name, cmp.Or(at, next)) {
			return d, false
		}
	} else {
		caller.Node, caller.NodeAddr = src.Node.Name(), src.Node.Transport(v6)
		if a := src.NS.SourceTo(t.At.Addr()); src.Pod == "" && a.IsValid() {
			caller.NodeAddr = a // in IPv6 it may be another one of the node's
		}
	}
	if src.Ext == nil && src.Pod == "" && t.Node == "" && c.isEgressIP(t.At.Addr()) {
		// An Egress IP that is a load balancer's address, too, is answered where it is.
		holders := c.w.Holders(t.At.Addr())
		switch {
		case len(holders) == 0, t.Each && !c.opts.DSR && !c.anyDirect(caller.Node):
		case t.Each: // by direct server return it depends on externalTrafficPolicy
			return d, false
		default:
			if at = holders[0]; at != caller.Node && (len(holders) > 1 || !quiet[at]) {
				return d, false
			}
		}
	}
	name, client := caller.Decider(at, next)
	d.decider, d.client = c.w.Node(name), client
	return d, true
}

// isEgressIP reports whether an Egress has an address on some node.
func (c *Checker) isEgressIP(ip netip.Addr) bool {
	for _, o := range c.w.Kube.List(kube.KindEgress) {
		e, ok := o.(*v1beta1.Egress)
		if ok && e.Status.EgressNode != "" && reference.Names(e, ip) {
			return true
		}
	}
	return false
}

func (c *Checker) quietNodes() map[string]bool {
	quiet := map[string]bool{}
	for _, n := range c.w.Nodes() {
		quiet[n.Name()] = n.Unquiet() == ""
	}
	return quiet
}

// services checks invariant 5 with some of the connections that could be made.
func (c *Checker) services() []Result {
	quiet := c.quietNodes()
	clients, targets := c.clients(quiet), c.targets()
	total := len(clients) * len(targets)
	if total == 0 || len(c.w.Kube.List(kube.KindService)) == 0 || !c.w.CanPeek() {
		return nil
	}
	views := map[*sim.Node]*reference.View{}
	for _, n := range c.w.Nodes() {
		views[n] = c.view(n)
	}
	var out []Result
	err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for range min(total, servicesPerSettle) {
			c.dialled++
			// Neighbours in the list have another client and another target.
			i := c.dialled % total
			src, t := clients[i%len(clients)], targets[(i/len(clients)+i)%len(targets)]
			d, ok := c.dialOf(src, t, quiet, c.dialled)
			if !ok {
				continue
			}
			v := views[d.decider]
			answer := v.Dial(d.client, t.At, t.Proto)
			if !answer.Known {
				continue
			}
			if c.pickedAgain(&d, &answer) {
				continue
			}
			c.count++
			f := sim.Flow{From: src, To: t.At.Addr(), Port: t.At.Port(), Proto: t.Proto, Next: d.next}
			metered := d.decider.Switch().Counters().Metered
			tries := triesOf(&answer)
			if answer.Allows(reference.Drop) {
				tries = 0
			}
			r, err := insist(probe, f, tries)
			if err != nil {
				out = append(out, Result{ID: 5, Node: d.decider.Name(), Detail: err.Error()})
				continue
			}
			if d.decider.Switch().Counters().Metered != metered {
				continue // a scenario has used up what refusals are limited to
			}
			wrong := c.judged(&d, v, &answer).Judge(r)
			if wrong == nil && r.Verdict == sim.OK && answer.Sticky && !answer.Nested {
				wrong = c.sticks(&d, f, r, probe)
			}
			if wrong != nil && !c.meetsBalancer(&d, &answer) {
				wrong.Flow = &f
				out = append(out, *wrong)
			}
		}
	})
	if err != nil {
		out = append(out, Result{ID: 5, Detail: err.Error()})
	}
	return out
}

// sticks checks that a client has the same endpoint the next time, as session affinity promises.
func (c *Checker) sticks(d *dial, f sim.Flow, first sim.Result, probe func(sim.Flow) (sim.Result, error)) *Result {
	r, err := probe(f)
	if err != nil || r.Verdict != sim.OK || r.Backend == first.Backend {
		return nil
	}
	return &Result{ID: 5, Node: d.decider.Name(), Detail: fmt.Sprintf(
		"%s -> %s/%s: answered by %s, and then by %s, though the Service has session affinity", d.src.Name, d.At,
		packet.ProtoName(d.Proto), first.Backend, r.Backend)}
}

// pickedAgain reports whether a node that may know other endpoints has a say: with direct server return that of the
// endpoint picks again, and that of a Pod's Egress IP if one Service leads on to another
// (docs/reference/services.md). So does one
// whose node port is the endpoint.
func (c *Checker) pickedAgain(d *dial, a *reference.Answer) bool {
	lags := func(name string) bool {
		n := c.w.Node(name)
		return n == nil || n.Unquiet() != "" || !n.Idle()
	}
	return a.Nested && c.mayLeave(d) || slices.ContainsFunc(a.Via, lags) ||
		(c.opts.DSR || a.Direct) &&
			slices.ContainsFunc(a.Backends, func(b netip.AddrPort) bool { return c.silent(b, d) })
}

// mayLeave reports whether a client is a Pod that an Egress applies to.
func (c *Checker) mayLeave(d *dial) bool {
	if d.src.Pod == "" {
		return false
	}
	a := c.view(d.decider).Leaves(d.src.Pod, d.At.Addr().Is6())
	return a.Awaited || len(a.IPs) > 0
}

// judged is a dial as it is judged.
func (c *Checker) judged(d *dial, v *reference.View, a *reference.Answer) *Dial {
	return &Dial{
		From: d.src.Name, At: d.At, Proto: d.Proto, Client: d.client, View: v, Answer: a,
		Itself:  c.opts.DSR || a.Direct,
		Refuses: func(b netip.AddrPort) bool { return !c.listens(b, d.Proto) },
		Silent:  func(b netip.AddrPort) bool { return c.silent(b, d) },
		Lossy:   !c.w.NetworkSettled() || c.w.Lossy() || c.dialDenied(d, a),
	}
}

func (c *Checker) listens(at netip.AddrPort, proto uint8) bool {
	_, ok := c.w.Answers(at, proto)
	return ok
}

// silent reports whether an endpoint need not answer: it does not exist, or its machine is off, cut off,
// or not quiet.
func (c *Checker) silent(at netip.AddrPort, d *dial) bool {
	machine, ok := c.w.Answers(at, d.Proto)
	if !ok {
		return true
	}
	if n := c.w.Node(machine); n != nil && n.Unquiet() != "" {
		return true
	}
	if d.client.Kind == reference.LocalPod && c.podNetwork(at.Addr()) == nil && c.mayLeave(d) {
		return true // by an Egress, whose address may be on no node
	}
	if d.src.Ext != nil && machine != "" && !c.w.Reachable(machine, d.src.Name) && c.mayBeDirect(d) {
		return true // its node answers the client itself
	}
	return machine != "" && !c.w.Reachable(machine, d.decider.Name())
}
