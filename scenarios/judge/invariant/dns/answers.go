package dns

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	simdns "towtank/sim/dns"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// answer is one DNS reply to one Pod sandbox.
type answer struct {
	node      *sim.Node
	sandbox   *host.Netns
	client    netpol.End
	server    string // the Pod that sent the reply, or ""
	name      string
	addresses []simdns.Address // their TTLs are at least minDomainTTL
	at, skew  time.Duration    // the world's time at the reply, and the offset of the node's clock
	// trusted is set if the answer has reached the Pod from a resolver that its node must trust.
	trusted bool
	// doubt is the reason why the agent may have missed a trusted answer. written is set once the agent has had time to
	// write the flows for it.
	doubt   policy.Doubt
	written bool
	// lastEpochs holds the node's epochs at the answer, or when the node was last settled.
	lastEpochs epochs
	// ttlStart is the latest time at which the agent can have started counting the TTLs. It is negative while unknown.
	ttlStart time.Duration
	// extendedTTL is set after a restart of the agent. An address may then live twice as long as the longest TTL that
	// the sandbox has received.
	extendedTTL bool
	// delay is set while the agent may not have processed the answer yet, see delays.go.
	delay *delay
}

// mustBeAllowed reports whether policies must allow the answer's addresses: the answer is from a trusted resolver, and
// nothing excuses the agent for missing it.
func (a *answer) mustBeAllowed() bool { return a.trusted && a.doubt == policy.NoDoubt }

// doubtIf records d as the reason why the agent may have missed the answer, if condition is true. It does not overwrite
// an earlier reason.
func (a *answer) doubtIf(condition bool, d policy.Doubt) {
	if condition && a.doubt == policy.NoDoubt {
		a.doubt = d
	}
}

// epochs counts the events that may make a node lose DNS answers: starts of its agent (lives), pauses of the agent
// (pauses), and changes that no agent has made, which may have emptied the switch (handVersion).
type epochs struct{ lives, pauses, handVersion int }

func epochsOf(n *sim.Node) epochs { return epochs{n.Life(), n.Pauses(), n.HandVersion()} }

// answerSummary holds the domain names, addresses and longest TTL in the DNS answers that one Pod sandbox has received.
type answerSummary struct {
	pairs  map[string]bool // keyed by name and address, separated by a space
	names  map[string]bool
	maxTTL time.Duration
}

// keptAddressesPerName and keptNamesPerAddress are lower bounds on how much the agent remembers from DNS answers: the
// addresses of one domain name, and the domain names of one address (docs/reference/policies.md).
const keptAddressesPerName, keptNamesPerAddress = 256, 32

func (c *Checker) resolvers() []string {
	if list := c.world.Options().Resolvers; len(list) > 0 {
		return list
	}
	return []string{config.DefaultResolver}
}

// isFallbackResolver reports whether the Service svc is trusted as a DNS resolver in place of kube-system/kube-dns.
// This requires that no resolvers are configured and kube-dns does not exist. The Service must be in kube-system, and
// be named coredns or have the label k8s-app=kube-dns.
func (c *Checker) isFallbackResolver(svc *corev1.Service) bool {
	isDNS := svc.Name == "coredns" || svc.Labels["k8s-app"] == "kube-dns"
	if !isDNS || svc.Namespace != "kube-system" || len(c.world.Options().Resolvers) > 0 {
		return false
	}
	_, err := c.world.Kube.Get(kube.KindService, "kube-system", "kube-dns")
	return err != nil
}

// resolverIPs returns the ClusterIPs of svc that count as trusted resolvers under the agent's settings.
func (c *Checker) resolverIPs(svc *corev1.Service) (list []netip.Addr) {
	for _, text := range svc.Spec.ClusterIPs {
		a, err := netip.ParseAddr(text)
		named := slices.Contains(c.resolvers(), svc.Namespace+"/"+svc.Name) || c.isFallbackResolver(svc)
		if err == nil && (named || slices.Contains(c.resolvers(), a.String())) {
			list = append(list, a)
		}
	}
	return list
}

// trusts reports whether node n may trust DNS answers from the server that the flow f dials (mayTrust), and whether the
// node is required to trust them (mustTrust). r is the flow's result.
func (c *Checker) trusts(n *sim.Node, f sim.Flow, r sim.Result) (mayTrust, mustTrust bool) {
	if slices.Contains(c.resolvers(), f.To.String()) && r.To == f.To {
		return true, true
	}
	hasPort := func(p corev1.ServicePort) bool {
		return p.Port == simdns.Port && p.Protocol == netpol.Protocol(f.Proto)
	}
	for _, svc := range n.Told().Services { //determinism:ignore it is any of them
		mustTrust = mustTrust ||
			(slices.Contains(c.resolverIPs(svc), f.To) && slices.ContainsFunc(svc.Spec.Ports, hasPort))
	}
	return mustTrust || (c.everTrusted[f.To] && !c.cluster.SettledAndConnected(n)), mustTrust
}

// Queried records the DNS exchange x, in which the agent of node n has queried a resolver on behalf of the Pod with the
// address podAddr. The reply may be lost. Policies are therefore permitted, but not required, to allow the addresses in
// the reply.
func (c *Checker) Queried(n *sim.Node, podAddr, resolver netip.Addr, x simdns.Exchange) {
	if c.cluster.PodAt(podAddr) == "" || c.cluster.SourceAt(podAddr).Node != n || !c.world.Options().ResolveNames {
		return
	}
	f := sim.Flow{From: c.cluster.SourceAt(podAddr), To: resolver, Port: simdns.Port, Proto: packet.ProtoUDP}
	c.recordAnswer(f, x, sim.Result{To: resolver}, false)
}

// Answered records the DNS query and reply x, after the reply has reached the client. f is the connection that carried
// the query, and r is that connection's result. If the switch has sent the agent a copy of the reply, Answered also
// checks that the server is a trusted resolver.
func (c *Checker) Answered(f sim.Flow, x simdns.Exchange, r sim.Result) {
	if r.Copied && c.policies.Enforced() && f.From.Node != nil {
		var failure *invariant.Failure
		if !c.mayCopy(f, r) {
			failure = policy.Failure(f.From.Node, f,
				"has its answer read by the agent, though the server is not trusted")
		}
		c.judge.Record(copyRule, invariant.Decide(failure))
	}
	if x.Cached != nil {
		c.recordReplacedReply(x, r)
	}
	c.recordAnswer(f, x, r, true)
}

// mayCopy reports whether the client's switch may send the agent a copy of the reply to the DNS query f. r is the
// query's result. Only replies from trusted resolvers may be copied. A configured resolver address loses that trust if
// a Service has taken the address, and the switch has redirected the query to that Service.
func (c *Checker) mayCopy(f sim.Flow, r sim.Result) bool {
	n := f.From.Node
	if mayTrust, _ := c.trusts(n, f, r); mayTrust && c.everTrusted[f.To] {
		return true
	}
	client := reference.Client{Addr: f.From.AddrTo(f.To), Kind: reference.LocalPod}
	taken := r.To != f.To && c.cluster.Options.ProxyAll && n.Unquiet() == "" && n.Idle() &&
		len(c.cluster.View(n).Dial(client, netip.AddrPortFrom(f.To, f.Port), f.Proto).Backends) > 0
	return slices.Contains(c.resolvers(), f.To.String()) && !taken
}

func (c *Checker) recordAnswer(f sim.Flow, x simdns.Exchange, r sim.Result, arrived bool) {
	n, o := f.From.Node, c.world.Options()
	if !c.policies.Enforced() || f.From.Pod == "" {
		return
	}
	may, must := c.trusts(n, f, r)
	if !may {
		return
	}
	overRate := c.countReply(f.From, x)
	if len(x.Addresses) == 0 {
		return
	}
	a := &answer{node: n, sandbox: f.From.NS, name: x.Name, at: c.world.Now(), skew: n.Clock() - c.world.Now(),
		ttlStart: -1,
		client:   c.policies.Client(f.From, f.From.Addr(x.Addresses[0].Is6())),
		server:   c.cluster.PodAt(r.To), lastEpochs: epochsOf(n), trusted: arrived && must}
	// The agent may already be busy with this answer, so use the node's state at the last settle.
	settled := n.Unquiet() == "" && c.settledAt == c.world.Events() && c.connectedAtSettle[n]
	a.doubtIf(!settled || c.baselines[n].life != n.Life(), policy.Unread)
	a.doubtIf(x.Cached != nil && c.world.Lossy(), policy.Unread) // over TCP, the agent must repeat the query
	a.doubtIf(overRate, policy.Unread)
	all := c.received[a.sandbox]
	if all.pairs == nil {
		all.pairs = map[string]bool{}
		all.names = map[string]bool{}
	}
	all.names[x.Name] = true
	for _, address := range x.Addresses {
		address.TTL = max(address.TTL.Truncate(time.Second), cmp.Or(o.MinDomainTTL, config.DefaultMinDomainTTL))
		a.addresses = append(a.addresses, address)
		all.pairs[x.Name+" "+address.Addr.String()] = true
		all.maxTTL = max(all.maxTTL, address.TTL)
	}
	c.received[a.sandbox] = all
	c.answers = append(c.answers, a)
	if a.trusted && !a.mustBeAllowed() && !overRate {
		c.beginDelay(a, f, x, r)
		c.evictEarly(a)
	}
	overCapacity := len(all.pairs) > cmp.Or(o.Thresholds.DomainAddresses/4, keptAddressesPerName) ||
		len(all.names) > keptNamesPerAddress
	for _, other := range c.answers {
		if other.sandbox == a.sandbox {
			other.doubtIf(overCapacity, policy.Evicted)
			other.doubtIf(other.skew != a.skew, policy.Unread)
			a.doubtIf(other.skew != a.skew, policy.Unread)
		}
	}
	if a.mustBeAllowed() {
		a.ttlStart = a.at // A settled agent reads the answer at once.
	}
}

// Follow brings the recorded DNS answers of the Pods on node n up to date. It notes which answers the agent may have
// lost or ignored because of a restart or a policy change. It also adjusts their expiry for pauses and restarts of the
// agent, and removes expired answers. It implements policy.Answers.
func (c *Checker) Follow(n *sim.Node) {
	if len(c.answers) == 0 {
		return
	}
	hasLists := len(c.policies.UnsyncedKinds(n)) == 0
	now := epochsOf(n)
	settled := c.cluster.SettledAndConnected(n)
	for _, a := range c.answers {
		if a.node != n {
			continue
		}
		restarted := now.lives != a.lastEpochs.lives
		a.doubtIf(restarted && (!a.written || now.handVersion != a.lastEpochs.handVersion), policy.Forgotten)
		matches := func(entry string) bool { return netpol.DomainMatches(entry, a.name) }
		if a.mustBeAllowed() && hasLists {
			a.doubtIf(!slices.ContainsFunc(c.policies.Domains(n, a.client), matches), policy.BeforeRule)
		}
		if restarted || now.pauses != a.lastEpochs.pauses {
			a.ttlStart = -1
			a.extendedTTL = a.extendedTTL || restarted
		}
		if d := a.delay; d != nil && d.endpointRemoved {
			d.endpointRemoved = !c.isServingEndpoint(n, d.endpoint)
		}
		if settled && a.delay == nil {
			a.written = true
			a.lastEpochs = now
			c.expire(a)
		}
	}
	c.answers = slices.DeleteFunc(c.answers, func(a *answer) bool { return len(a.addresses) == 0 })
}

// expire removes the expired addresses from the answer a. An address has expired when a node without faults or pending
// work must have stopped allowing it.
func (c *Checker) expire(a *answer) {
	if a.ttlStart < 0 {
		a.ttlStart = c.world.Now()
	}
	a.addresses = slices.DeleteFunc(a.addresses, func(address simdns.Address) bool {
		lifetime := address.TTL
		if a.extendedTTL {
			lifetime = 2 * c.received[a.sandbox].maxTTL
		}
		return c.world.Now() > a.ttlStart+lifetime+time.Second
	})
}

// isAnswerFor reports whether the DNS answer a was sent to a Pod on node n that had the address podAddr. It returns
// false if another sandbox has that address now.
func (c *Checker) isAnswerFor(a *answer, n *sim.Node, podAddr netip.Addr) bool {
	if a.node != n || a.client.Addr != podAddr {
		return false
	}
	pod := c.cluster.SourceAt(podAddr)
	return pod == nil || pod.NS == a.sandbox
}

// doubtOf returns the reason why the switch may lack the flows that allow the addresses of the answer a. It returns
// policy.NoDoubt if the flows must exist by now.
func (c *Checker) doubtOf(a *answer) policy.Doubt {
	dueAtOnce := c.judgingFirstPacket && a.delay == nil
	due := a.written || (dueAtOnce && a.node.Unquiet() == "" && a.lastEpochs == epochsOf(a.node))
	if a.doubt == policy.NoDoubt && !due {
		return policy.Unread
	}
	return a.doubt
}

// NamesOn returns a function that lists the domain names that a Pod on node n has resolved to an address. client is the
// Pod's address, and server is the resolved address. Names.Sure has the names that the node must honour in policy
// rules, and Names.Maybe has the rest. NamesOn implements policy.Answers.
func (c *Checker) NamesOn(n *sim.Node) func(client, server netip.Addr) netpol.Names {
	return func(client, server netip.Addr) (names netpol.Names) {
		for _, a := range c.answers {
			if !c.isAnswerFor(a, n, client) {
				continue
			}
			for _, address := range a.addresses {
				switch {
				case address.Addr != server:
				case a.trusted && c.world.Now() < a.at+address.TTL &&
					(c.ignoreDoubts || c.doubtOf(a) == policy.NoDoubt):
					names.Sure = append(names.Sure, a.name)
				default:
					names.Maybe = append(names.Maybe, a.name)
				}
			}
		}
		return names
	}
}

// Doubt implements policy.Answers. It looks at the DNS answers in which a trusted resolver gave serverAddr to the Pod
// at clientAddr, and which have not expired. It returns the reason why node n may have missed one of these answers, or
// policy.NoDoubt. If several answers have a reason, the reason of the newest answer is returned.
func (c *Checker) Doubt(n *sim.Node, clientAddr, serverAddr netip.Addr) policy.Doubt {
	for _, a := range slices.Backward(c.answers) {
		lasts := func(x simdns.Address) bool { return x.Addr == serverAddr && c.world.Now() < a.at+x.TTL }
		if a.trusted && c.isAnswerFor(a, n, clientAddr) && slices.ContainsFunc(a.addresses, lasts) &&
			c.doubtOf(a) != policy.NoDoubt {
			return c.doubtOf(a)
		}
	}
	return policy.NoDoubt
}

// WithoutDoubt calls the function f. During the call, the checker assumes that no node has missed an answer from a
// trusted DNS resolver. WithoutDoubt implements policy.Answers.
func (c *Checker) WithoutDoubt(f func()) {
	c.ignoreDoubts = true
	f()
	c.ignoreDoubts = false
}

// Awaited checks that a Pod can use an address as soon as it has received the address in a DNS answer. The first packet
// of the observed connection o must be neither wrongly denied nor lost. An agent may delay that packet, so the caller
// must wait until the agent has released the packet before it calls Awaited.
func (c *Checker) Awaited(o trials.Observation) {
	f := o.Flow
	r := o.Result
	if len(c.answers) == 0 || !c.policies.InUse() || f.Size > 0 || f.From.Pod == "" {
		return
	}
	if r.Denied != nil && r.Denied.Direction == netpol.Egress {
		c.judgingFirstPacket = true
		c.policies.Denied(&o, nil)
		c.judgingFirstPacket = false
	}
	c.checkFirstPacket(f, r)
}

func (c *Checker) checkFirstPacket(f sim.Flow, r sim.Result) {
	c.judge.Record(firstPacketRule, c.judgeFirstPacket(f, r))
}

// judgeFirstPacket checks that the first packet of the flow f, which had the result r, was not lost. It applies if the
// destination is an external host whose address the client Pod has received from DNS within the last second.
func (c *Checker) judgeFirstPacket(f sim.Flow, r sim.Result) invariant.Verdict {
	n, x := f.From.Node, c.cluster.ExternalAt(f.To)
	switch {
	case r.Denied != nil:
		return invariant.PassBecause("denied-by-policy")
	case n == nil || x == nil || !c.hasJustResolved(f):
		return invariant.PassBecause("no-recent-answer")
	case r.Verdict != sim.Drop || r.Arrived:
		return invariant.Decide(nil)
	case n.Unquiet() != "" || c.world.Lossy() || !c.world.NetworkSettled():
		return invariant.NotJudged(invariant.Unsettled)
	case !c.world.CanPeek() || c.cluster.IsBalancer(x):
		return invariant.NotJudged(invariant.NoExpectation)
	}
	if leaves := c.cluster.View(n).Leaves(f.From.Pod, f.To.Is6()); leaves.Awaited || len(leaves.IPs) > 0 {
		return invariant.NotJudged(invariant.NoExpectation) // The tunnel to the Egress node can lose the packet.
	}
	f.SPort = 0
	var again trials.Observation
	c.trials.Peek(firstPacketRule, func(p trials.Prober) { again, _ = p.Send(f) })
	if !again.Result.Arrived {
		return invariant.PassBecause(invariant.NoAnswer)
	}
	return invariant.Decide(policy.Failure(n, f, "loses its first packet after an answer of DNS, and not the next"))
}

// hasJustResolved reports whether the client Pod of the flow f has received its destination from a trusted resolver
// within the last second, in an answer that its node must allow.
func (c *Checker) hasJustResolved(f sim.Flow) bool {
	n := f.From.Node
	return slices.ContainsFunc(c.answers, func(a *answer) bool {
		has := slices.ContainsFunc(a.addresses, func(address simdns.Address) bool { return address.Addr == f.To })
		required := a.mustBeAllowed() && a.delay == nil
		recent := c.world.Now()-a.at < time.Second
		return has && required && a.sandbox == f.From.NS && a.lastEpochs == epochsOf(n) && recent
	})
}
