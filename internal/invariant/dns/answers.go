package check

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// For invariant 8, the Checker keeps the answers that Pods have received from trusted resolvers. It sees them at the
// client, and not through the switch. For each address there are three periods:
//
//	answer ├── must be allowed ──┤ may be allowed ──────────┤ must be denied
//	                     TTL, or minDomainTTL      the agent has had time to notice that

// answer is one reply to one sandbox.
type answer struct {
	node      *sim.Node
	sandbox   *host.Netns
	client    netpol.End
	server    string // the Pod that has sent it, or ""
	name      string
	addresses []dns.Address // their TTLs are at least minDomainTTL
	at, skew  time.Duration
	// owed is set while the agent has no excuse to lack the answer. written is set once it has had time for its flows.
	owed, written bool
	// seen is the node when it was last calm, or at the answer.
	seen epochs
	// since is when the agent has started the lifetimes at the latest. It is negative until that is known.
	since time.Duration
	// longest is set after a restart of the agent: the lifetimes may then be twice as long as any before.
	longest bool
	// delay is set while the agent may still have to judge the answer, see delays.go.
	delay *delay
}

// epochs counts what interrupts an agent, and what empties its switch.
type epochs struct{ lives, pauses, hand int }

func epochsOf(n *sim.Node) epochs { return epochs{n.Life(), n.Pauses(), n.HandVersion()} }

// answering is what the Checker keeps for that.
type answering struct {
	answers []*answer
	// received has all that each sandbox has received, and the longest TTL in that.
	received map[*host.Netns]received
	// everTrusted has the ClusterIPs that any node may have taken for a resolver's.
	everTrusted map[netip.Addr]bool
	// calmAtSettle has the nodes that were calm after the last settle.
	calmAtSettle map[*sim.Node]bool
	// awaited is set while a probe is judged that has waited for the flows.
	awaited bool
}

type received struct {
	pairs   map[string]bool // a name and an address
	names   map[string]bool
	longest time.Duration
}

// policies.md promises to keep at least so many.
const addressesOfOneName, namesOfOneAddress = 256, 32

func calm(n *sim.Node) bool { return n.Unquiet() == "" && n.Idle() && n.Informed() && n.Heard() }

func (c *Checker) resolvers() []string {
	if list := c.w.Options().Resolvers; len(list) > 0 {
		return list
	}
	return []string{config.DefaultResolver}
}

// standsIn reports whether a Service is trusted by default in a cluster without kube-dns.
func (c *Checker) standsIn(svc *corev1.Service) bool {
	isDNS := svc.Name == "coredns" || svc.Labels["k8s-app"] == "kube-dns"
	if !isDNS || svc.Namespace != "kube-system" || len(c.w.Options().Resolvers) > 0 {
		return false
	}
	_, err := c.w.Kube.Get(kube.KindService, "kube-system", "kube-dns")
	return err != nil
}

// resolverIPs returns the ClusterIPs of a Service that the settings trust.
func (c *Checker) resolverIPs(svc *corev1.Service) (list []netip.Addr) {
	for _, text := range svc.Spec.ClusterIPs {
		a, err := netip.ParseAddr(text)
		named := slices.Contains(c.resolvers(), svc.Namespace+"/"+svc.Name) || c.standsIn(svc)
		if err == nil && (named || slices.Contains(c.resolvers(), a.String())) {
			list = append(list, a)
		}
	}
	return list
}

// trusts reports whether a node may believe the server of a flow, and whether it must.
func (c *Checker) trusts(n *sim.Node, f sim.Flow, r sim.Result) (may, must bool) {
	if slices.Contains(c.resolvers(), f.To.String()) && r.To == f.To {
		return true, true
	}
	hasPort := func(p corev1.ServicePort) bool { return p.Port == dns.Port && p.Protocol == netpol.Protocol(f.Proto) }
	for _, svc := range n.Told().Services { //determinism:ignore it is any of them
		must = must || slices.Contains(c.resolverIPs(svc), f.To) && slices.ContainsFunc(svc.Spec.Ports, hasPort)
	}
	return must || c.everTrusted[f.To] && !calm(n), must
}

// queried notes a query that an agent sends for a Pod. The reply may be lost, so its addresses need not be allowed.
func (c *Checker) queried(n *sim.Node, client, resolver netip.Addr, x dns.Exchange) {
	if c.podAt(client) == "" || c.runningAt[client].Node != n || !c.w.Options().ResolveNames {
		return
	}
	f := sim.Flow{From: c.runningAt[client], To: resolver, Port: dns.Port, Proto: packet.ProtoUDP}
	c.noteAnswer(f, x, sim.Result{To: resolver}, false)
}

// answered notes a reply that has reached its client.
func (c *Checker) answered(f sim.Flow, x dns.Exchange, r sim.Result) {
	if r.Copied && c.enforced && f.From.Node != nil && !c.mayCopy(f, r) {
		c.policyFailure(f.From.Node, f, "copy", "has its answer read by the agent, though the server is not trusted")
	}
	if x.Cached != nil {
		c.replaced(x, r)
	}
	c.noteAnswer(f, x, r, true)
}

// mayCopy reports whether the client's switch may take the server of a flow for a resolver. It must notice if the
// switch itself has sent the query to a Service that has taken the address.
func (c *Checker) mayCopy(f sim.Flow, r sim.Result) bool {
	if c.everTrusted[f.To] {
		return true
	}
	n := f.From.Node
	client := reference.Client{Addr: f.From.AddrTo(f.To), Kind: reference.LocalPod}
	taken := r.To != f.To && c.opts.ProxyAll && n.Unquiet() == "" && n.Idle() &&
		len(c.view(n).Dial(client, netip.AddrPortFrom(f.To, f.Port), f.Proto).Backends) > 0
	return slices.Contains(c.resolvers(), f.To.String()) && !taken
}

func (c *Checker) noteAnswer(f sim.Flow, x dns.Exchange, r sim.Result, arrived bool) {
	n, o := f.From.Node, c.w.Options()
	if !c.enforced || f.From.Pod == "" || len(x.Addresses) == 0 {
		return
	}
	may, must := c.trusts(n, f, r)
	if !may {
		return
	}
	h := c.statesOf(n)
	a := &answer{node: n, sandbox: f.From.NS, name: x.Name, at: c.w.Now(), skew: n.Clock() - c.w.Now(), since: -1,
		client: netpol.End{Addr: f.From.Addr(x.Addresses[0].Is6()), Pod: f.From.Pod, UID: h.sandboxOf(f.From).uid},
		server: c.podAt(r.To), seen: epochsOf(n)}
	// The agent may already be busy with this answer, so it is judged by the last settle.
	a.owed = arrived && must && n.Unquiet() == "" && c.last.set && c.last.events == c.w.Events() && c.calmAtSettle[n]
	a.owed = a.owed && c.baselines[n].life == n.Life()
	a.owed = a.owed && (x.Cached == nil || !c.w.Lossy()) // over TCP, the agent has to ask again
	all := c.received[a.sandbox]
	if all.pairs == nil {
		all.pairs, all.names = map[string]bool{}, map[string]bool{}
	}
	all.names[x.Name] = true
	for _, address := range x.Addresses {
		address.TTL = max(address.TTL.Truncate(time.Second), cmp.Or(o.MinDomainTTL, config.DefaultMinDomainTTL))
		a.addresses = append(a.addresses, address)
		all.pairs[x.Name+" "+address.Addr.String()] = true
		all.longest = max(all.longest, address.TTL)
	}
	c.received[a.sandbox] = all
	c.answers = append(c.answers, a)
	if arrived && must && !a.owed {
		c.beginDelay(a, f, x, r)
		c.evictEarly(a)
	}
	crowded := len(all.pairs) > cmp.Or(o.Thresholds.DomainAddresses/4, addressesOfOneName) ||
		len(all.names) > namesOfOneAddress
	for _, other := range c.answers {
		if other.sandbox == a.sandbox && (crowded || other.skew != a.skew) {
			other.owed, a.owed = false, false
		}
	}
}

// followAnswers brings the answers of a node in line with what has happened to it.
func (c *Checker) followAnswers(n *sim.Node) {
	if len(c.answers) == 0 {
		return
	}
	h, now, isCalm := c.statesOf(n), epochsOf(n), calm(n)
	life := h.lives[len(h.lives)-1]
	for _, a := range c.answers {
		if a.node != n {
			continue
		}
		restarted := now.lives != a.seen.lives
		if restarted && (!a.written || now.hand != a.seen.hand) { // neither the agent nor the switch has it
			a.owed = false
		}
		matches := func(entry string) bool { return netpol.DomainMatches(entry, a.name) }
		if a.owed && len(life.waiting) == 0 {
			a.owed = slices.ContainsFunc(life.state(n.Name()).Domains(a.client), matches)
		}
		if restarted || now.pauses != a.seen.pauses {
			a.since, a.longest = -1, a.longest || restarted
		}
		if d := a.delay; d != nil && d.void {
			d.void = !c.serves(n, d.endpoint)
		}
		if isCalm && a.delay == nil {
			a.written, a.seen = true, now
			c.expire(a)
		}
	}
	c.answers = slices.DeleteFunc(c.answers, func(a *answer) bool { return len(a.addresses) == 0 })
}

// expire removes the addresses that a calm node must have closed.
func (c *Checker) expire(a *answer) {
	if a.since < 0 {
		a.since = c.w.Now()
	}
	a.addresses = slices.DeleteFunc(a.addresses, func(address dns.Address) bool {
		lifetime := address.TTL
		if a.longest {
			lifetime = 2 * c.received[a.sandbox].longest
		}
		return c.w.Now() > a.since+lifetime+time.Second
	})
}

// namesOn returns netpol.State.Names for a node.
func (c *Checker) namesOn(n *sim.Node) func(client, server netip.Addr) netpol.Names {
	return func(client, server netip.Addr) (names netpol.Names) {
		for _, a := range c.answers {
			if a.node != n || a.client.Addr != client || c.podAt(client) != "" && c.runningAt[client].NS != a.sandbox {
				continue
			}
			due := a.written || c.awaited && a.delay == nil && n.Unquiet() == "" && a.seen == epochsOf(n)
			for _, address := range a.addresses {
				switch {
				case address.Addr != server:
				case a.owed && due && c.w.Now() < a.at+address.TTL:
					names.Sure = append(names.Sure, a.name)
				default:
					names.Maybe = append(names.Maybe, a.name)
				}
			}
		}
		return names
	}
}

// Awaited judges a probe that has waited until the agent sent its first packet again. An answer counts for that packet
// from the moment at which the Pod has it.
func (c *Checker) Awaited(f sim.Flow, r sim.Result) {
	if len(c.answers) == 0 || !c.policed || c.w.AfterEffect == nil || f.Size > 0 || f.From.Pod == "" {
		return
	}
	if r.Denied != nil && r.Denied.Direction == netpol.Egress {
		c.count++
		c.awaited = true
		c.blame(f, r)
		c.awaited = false
	}
	if r.Denied == nil && r.Verdict == sim.Drop && !r.Arrived && c.owesFirstPacket(f) {
		c.count++
		if c.again(f, r, 1).Arrived {
			c.policyFailure(f.From.Node, f, "first", "loses its first packet after an answer of DNS, and not the next")
		}
	}
}

// owesFirstPacket reports whether a Pod has just received the address of an external host, and nothing but its agent
// can lose a first packet on the way there. A tunnel to an Egress node can.
func (c *Checker) owesFirstPacket(f sim.Flow) bool {
	n, x := f.From.Node, c.externalAt(f.To)
	if n == nil || x == nil || !c.w.CanPeek() || n.Unquiet() != "" || c.w.Lossy() || !c.w.NetworkSettled() ||
		c.isBalancer(x) {
		return false
	}
	if leaves := c.view(n).Leaves(f.From.Pod, f.To.Is6()); leaves.Awaited || len(leaves.IPs) > 0 {
		return false
	}
	return slices.ContainsFunc(c.answers, func(a *answer) bool {
		has := slices.ContainsFunc(a.addresses, func(address dns.Address) bool { return address.Addr == f.To })
		owed := a.owed && a.delay == nil
		return has && owed && a.sandbox == f.From.NS && a.seen == epochsOf(n) && c.w.Now()-a.at < time.Second
	})
}
