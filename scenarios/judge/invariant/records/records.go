// Package records checks that the agents' connection records (the flow log) match the actual result of each probe
// (invariant 13). It uses only the records that the agents return, and the observations of the simulated client and
// server. Start with Checker.Recording.
package records

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/config"
	"towtank/agent/observe/flowrecord"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

var recordRule = invariant.NewRule(13, "records",
	"The nodes of a probe's client and server have exactly one record of it, which says what it has experienced.")

// reusedPort is the reason for skipping a probe whose source port was used before. A node may treat the probe as the
// earlier connection, and create no record.
const reusedPort invariant.Reason = "reused-port"

// New returns a Checker that reports to j.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge) *Checker {
	return &Checker{world: c.World, cluster: c, trials: s, judge: j, onWire: map[tuple]int{}}
}

// Checker checks the connection records (the flow log) of the agents in one simulated cluster.
type Checker struct {
	world   *sim.World
	cluster *history.Cluster
	trials  *trials.Sender
	judge   *invariant.Judge
	// portLastUsed holds the time at which each client address and port was last used. A node may treat a later
	// connection from that port as the same connection, even if a new Pod has the address.
	portLastUsed map[clientPort]time.Duration
	// onWire numbers the tuples of the frames that nodes have sent, from 1, in the order of their first frames.
	onWire map[tuple]int
}

type tuple struct {
	proto    uint8
	from, to netip.AddrPort
}

// Frame must be called for each frame that a machine sends. A node that masquerades a Pod's connection uses a port that
// one of its own processes may get later. The server's node then treats both as one connection. The same
// happens inside a tunnel, when a node port gives two clients one source address.
func (c *Checker) Frame(from string, p *packet.Packet) {
	if c.trials.Sending() || c.world.Node(from) == nil {
		return
	}
	p = p.Unsealed()
	if p.Inner != nil && !p.IsICMPError() {
		p = p.Inner
	}
	t := tuple{p.Proto, netip.AddrPortFrom(p.Src, p.SrcPort), netip.AddrPortFrom(p.Dst, p.DstPort)}
	if c.onWire[t] == 0 {
		c.onWire[t] = len(c.onWire) + 1
	}
}

type clientPort struct {
	proto uint8
	at    netip.AddrPort
}

// Recording starts a check of the flow log records for the connection f, and returns a function that completes the
// check. Call Recording before sending the connection. Afterwards, call the returned function with the connection's
// result. That function checks the records that the nodes have created between the two calls.
func (c *Checker) Recording(f sim.Flow) func(sim.Result) {
	events := c.world.Events()
	earlierTuples := len(c.onWire)
	before := map[string]flowrecord.Page{}
	metered := map[string]uint64{}
	for _, n := range c.world.Nodes() {
		if p, err := n.Connections(flowrecord.Query{Last: -1}); err == nil {
			before[n.Name()], metered[n.Name()] = p, n.Switch().Counters().Metered
		}
	}
	judge := func(r sim.Result) invariant.Verdict {
		if r.Cause.Unsent() {
			return invariant.PassBecause(invariant.NotSent)
		}
		if r.SPort == 0 {
			return invariant.NotJudged(invariant.NoExpectation) // Only the port tells which record is the probe's.
		}
		x := &probeRecords{
			checker: c, flow: f, result: r,
			byNode:         map[string][]flowrecord.Record{},
			recordsAll:     map[string]bool{},
			recordsDenials: map[string]bool{},
		}
		x.client = cmp.Or(f.Bind, f.From.AddrTo(f.To))
		from := netip.AddrPortFrom(x.client, r.SPort)
		isEarlier := func(t tuple) bool { return c.onWire[t] > 0 && c.onWire[t] <= earlierTuples }
		wasOnWire := isEarlier(tuple{f.Proto, from, netip.AddrPortFrom(f.To, f.Port)})
		if d := r.Denied; d != nil {
			wasOnWire = wasOnWire || isEarlier(tuple{f.Proto, netip.AddrPortFrom(d.From, r.SPort), d.To})
		}
		x.fresh = c.usePort(clientPort{f.Proto, from}) && f.SPort == 0 && !wasOnWire
		for _, n := range c.world.Nodes() {
			first, known := before[n.Name()]
			if !known {
				continue
			}
			p, err := n.Connections(flowrecord.Query{}.Following(&first))
			x.byNode[n.Name()] = p.Records
			// If the settings require records, expect them even if the agent reports that it is not recording.
			records := first.Recording || c.world.Options().FlowLog == config.FlowLogAll
			nothingLost := err == nil && n.Switch().Counters().Metered == metered[n.Name()]
			x.recordsDenials[n.Name()] = nothingLost && n.Unquiet() == ""
			x.recordsAll[n.Name()] = x.recordsDenials[n.Name()] && records && n.Idle()
			if c.world.Events() != events { // the probe has waited for an agent, and other clients have sent meanwhile
				isOther := func(r flowrecord.Record) bool { return r.Client.Address != x.client }
				x.byNode[n.Name()] = slices.DeleteFunc(p.Records, isOther)
				x.recordsAll[n.Name()] = x.recordsAll[n.Name()] && n == f.From.Node
			}
		}
		switch node, why := x.judge(); {
		case why != "":
			failure := invariant.Failf(node, "%s -> %s/%s, %s: %s%s", f.From.Name, netip.AddrPortFrom(f.To, f.Port),
				packet.ProtoName(f.Proto), r.Verdict, why, recordLines(x.byNode[node]))
			f.SPort = 0
			failure.Flow = &f
			return invariant.Decide(failure)
		case x.counted:
			return invariant.Decide(nil)
		case !x.shouldBeRecorded():
			return invariant.PassBecause("needs-no-record")
		case !x.fresh:
			return invariant.NotJudged(reusedPort)
		}
		return invariant.NotJudged(invariant.Unsettled)
	}
	return func(r sim.Result) { c.judge.Record(recordRule, judge(r)) }
}

// shouldBeRecorded reports whether the flow log must have a record of the connection. That is so in two cases:
//   - A policy has denied the connection.
//   - The connection has arrived, it involves a Pod, and the flow log is set to record all connections.
func (x *probeRecords) shouldBeRecorded() bool {
	withPod := x.flow.From.Pod != "" || x.checker.cluster.PodAt(x.result.To) != ""
	logsAll := x.checker.world.Options().FlowLog == config.FlowLogAll
	return x.result.Denied != nil || (x.result.Arrived && withPod && logsAll)
}

// usePort records that a connection has used the client address and port p. It returns true if no node can still
// remember an earlier connection from that address and port.
func (c *Checker) usePort(p clientPort) bool {
	const longerThanAnyEntry = 25 * time.Hour
	if c.portLastUsed == nil {
		c.portLastUsed = map[clientPort]time.Duration{}
	}
	at, used := c.portLastUsed[p]
	c.portLastUsed[p] = c.world.Now()
	return !used || c.world.Now()-at > longerThanAnyEntry
}

// saysDelivered reports whether a record with the verdict v claims that the network let the connection through.
func saysDelivered(v flowrecord.Verdict) bool {
	return v == flowrecord.Allowed || v == flowrecord.Audited
}

func recordLines(list []flowrecord.Record) (text string) {
	for _, r := range list {
		line, _ := json.Marshal(r) // it is plain data
		text += "\n  " + string(line)
	}
	return text
}

// probeRecords holds a connection that the scenario has sent, its result, and the flow log records that each node has
// created meanwhile.
type probeRecords struct {
	checker *Checker
	flow    sim.Flow
	result  sim.Result
	client  netip.Addr
	// fresh is set if the probe's source port was chosen automatically and has not been used recently.
	fresh bool
	// counted is set once the probe was checked on a node that must have exactly one record of it.
	counted bool
	byNode  map[string][]flowrecord.Record
	// recordsDenials holds the nodes that must have recorded a denial: they are quiet, and their meters have dropped
	// nothing. recordsAll is the subset that must also have recorded an allowed connection.
	recordsDenials, recordsAll map[string]bool
}

func (x *probeRecords) judge() (node, why string) {
	for _, n := range x.checker.world.Nodes() {
		why := cmp.Or(x.checkAnyNode(n), x.checkClientNode(n), x.checkServerNode(n), x.checkDenyingNode(n))
		if why != "" {
			return n.Name(), why
		}
	}
	return "", ""
}

// checkAnyNode checks that node n has no duplicate flow log record, and no record that contradicts the connection. It
// describes the first problem, or returns "".
func (x *probeRecords) checkAnyNode(n *sim.Node) string {
	list := x.byNode[n.Name()]
	for i, r := range list {
		switch {
		case slices.Contains(list[:i], r):
			return "it has the same record twice"
		case r.ClientPort != x.result.SPort:
		case r.Client.Address != x.client && r.Client.Address != x.result.Source:
			// The probe's ARP request can release the waiting packets of another client, which uses the same ports.
		case !strings.HasPrefix(strings.ToLower(r.Protocol), strings.TrimSuffix(packet.ProtoName(x.flow.Proto), "6")):
			return "it has a record of another protocol"
		case x.result.Verdict == sim.OK && !saysDelivered(r.Verdict):
			return "a connection that works is recorded as " + string(r.Verdict)
		case r.Verdict == flowrecord.Audited && x.checker.world.Options().NetworkPolicy != config.PolicyAudit:
			return "it is recorded as audited, but policies are not audited"
		case x.recordsAll[n.Name()] && n.CaughtUp():
			if why := x.wrongNames(&r); why != "" {
				return why
			}
		}
	}
	return ""
}

// wrongNames checks the names of the workload and the policies in the flow log record r against the API server. Each
// NetworkPolicy in the record must select the client Pod for egress, or the server Pod for ingress. wrongNames
// describes the first problem, or returns "".
func (x *probeRecords) wrongNames(r *flowrecord.Record) string {
	end := r.Server
	if r.Direction == "egress" {
		end = r.Client
	}
	o, err := x.checker.world.Kube.Get(kube.KindPod, end.Namespace, end.Pod)
	if err != nil || end.Workload == "" {
		return "" // its container has outlived the Pod
	}
	pod := o.(*corev1.Pod)
	if len(pod.OwnerReferences) == 0 && (end.Kind != "Pod" || end.Workload != pod.Name) {
		return "the Pod " + pod.Name + " has no owner"
	}
	for policy := range strings.SplitSeq(r.Policy, ", ") {
		kind, name, _ := strings.Cut(policy, " ")
		namespace, name, namespaced := strings.Cut(name, "/")
		if !namespaced {
			namespace, name = "", namespace
		}
		if kind == "" {
			continue
		}
		o, err := x.checker.world.Kube.Get(kube.Kind(kind), namespace, name)
		if err != nil {
			return "there is no " + policy
		}
		if np, is := o.(*networkingv1.NetworkPolicy); is {
			selector, _ := metav1.LabelSelectorAsSelector(&np.Spec.PodSelector) // the API server has checked it
			if np.Namespace != pod.Namespace || !selector.Matches(labels.Set(pod.Labels)) {
				return policy + " does not select " + end.String()
			}
		}
	}
	return ""
}

// onlyRecord returns the single flow log record of node n that satisfies the predicate. If there is not exactly one
// such record, it returns a message instead.
//
// Records with the connection's source port take precedence, because the node may also have recorded delayed packets of
// earlier connections. If no record has that port, as happens after NAT, records with any port count.
func (x *probeRecords) onlyRecord(
	n *sim.Node, predicate func(*flowrecord.Record) bool,
) (found *flowrecord.Record, why string) {
	x.counted = true
	list := slices.DeleteFunc(slices.Clone(x.byNode[n.Name()]), func(r flowrecord.Record) bool {
		return !predicate(&r)
	})
	otherPort := func(r flowrecord.Record) bool { return r.ClientPort != x.result.SPort }
	if same := slices.DeleteFunc(slices.Clone(list), otherPort); len(same) > 0 {
		list = same
	}
	if len(list) != 1 {
		return nil, fmt.Sprintf("want one record of it, got %d", len(list))
	}
	return &list[0], ""
}

// checkClientNode checks the flow log record on the node of the client Pod. It describes the problem, or returns "". It
// checks nothing unless n is that node, and the connection has arrived or was denied by another node.
func (x *probeRecords) checkClientNode(n *sim.Node) string {
	f := x.flow
	left := x.result.Arrived || (x.result.Denied != nil && x.result.Denied.Node != n.Name())
	if f.From.Node != n || f.From.Pod == "" || !x.recordsAll[n.Name()] || !x.fresh || !left ||
		f.To == x.client || !x.isFirstAddress(f.From.Pod, x.client) {
		return ""
	}
	r, why := x.onlyRecord(n, func(r *flowrecord.Record) bool {
		dialled := cmp.Or(r.Dialled, netip.AddrPortFrom(r.Server.Address, r.Port))
		return r.Client.Address == x.client && dialled.Addr() == f.To &&
			(dialled.Port() == f.Port || dialled.Port() == 0)
	})
	if why != "" {
		return why
	}
	if name := r.Client.Namespace + "/" + r.Client.Pod; name != f.From.Pod {
		return "the client is named " + name
	}
	if r.ClientPort != x.result.SPort && x.result.Source == x.client {
		return fmt.Sprintf("the client's port is %d", x.result.SPort)
	}
	if service := x.checker.serviceWith(f.To); service != "" && r.Server.Address != f.To &&
		(service != r.Service || r.ServicePort != f.Port) {
		return "the address belongs to the Service " + service
	}
	if !x.result.Arrived {
		return ""
	}
	return x.checkArrival(n, r)
}

// checkArrival compares the flow log record r from the client's node n with the destination and source address that the
// server has seen. It describes the problem, or returns "".
func (x *probeRecords) checkArrival(n *sim.Node, r *flowrecord.Record) string {
	// Another node, or the host, may translate the destination again.
	mayTranslateAgain := x.checker.isMachineOrService(r.Server.Address)
	if !mayTranslateAgain && (r.Server.Address != x.result.To || (x.result.Port != 0 && r.Port != x.result.Port)) {
		return fmt.Sprintf("it arrived at %s", netip.AddrPortFrom(x.result.To, x.result.Port))
	}
	if x.checker.cluster.ExternalAt(x.result.To) != nil && r.Server.Address == x.result.To {
		if (r.EgressIP.IsValid() && r.EgressIP != x.result.Source) ||
			(!r.EgressIP.IsValid() && !n.Netns().HasAddress(x.result.Source) && x.result.Source != x.client) {
			return "it arrived from " + x.result.Source.String()
		}
	}
	return ""
}

// checkServerNode checks the flow log record on node n, if the connection has arrived at a Pod on that node. It
// describes the problem, or returns "".
func (x *probeRecords) checkServerNode(n *sim.Node) string {
	if !x.recordsAll[n.Name()] || !x.fresh || !x.result.Arrived || !x.isFirstAddress(x.result.Backend, x.result.To) ||
		(x.result.Backend == x.flow.From.Pod && x.flow.To == x.client) {
		return ""
	}
	if server, _ := x.checker.world.PodSource(x.result.Backend); server.Node != n {
		return ""
	}
	// An address of an IPPool may also belong to a container that was left on a node which is not quiet.
	unquiet := func(other *sim.Node) bool { return other.Unquiet() != "" }
	if !invariant.InPrefixes(n.PodCIDRs(), x.result.To) && slices.ContainsFunc(x.checker.world.Nodes(), unquiet) {
		return ""
	}
	if x.flow.From.Node != n && x.result.Source != x.client && !x.checker.usePort(clientPort{x.flow.Proto,
		netip.AddrPortFrom(x.result.Source, x.result.SPort)}) {
		return "" // two clients have the same port after their translation
	}
	r, why := x.onlyRecord(n, func(r *flowrecord.Record) bool { return r.Server.Address == x.result.To })
	switch {
	case why != "":
		return why
	case r.Server.Namespace+"/"+r.Server.Pod != x.result.Backend || (x.result.Port != 0 && r.Port != x.result.Port):
		return fmt.Sprintf("it arrived at %s:%d", x.result.Backend, x.result.Port)
	case x.flow.From.Node != n && r.Client.Address != x.result.Source && r.Client.Address != x.client &&
		!n.Netns().HasAddress(x.result.Source):
		return "it arrived from " + x.result.Source.String()
	}
	return ""
}

// checkDenyingNode checks the flow log record on node n, if that node's policies have dropped the connection. It
// describes the problem, or returns "". A node records denials even if it does not record allowed connections.
func (x *probeRecords) checkDenyingNode(n *sim.Node) string {
	d := x.result.Denied
	if d == nil || d.Node != n.Name() || x.result.Arrived || !x.fresh || !x.recordsDenials[n.Name()] {
		return ""
	}
	if d.From != x.client && !x.checker.usePort(clientPort{x.flow.Proto, netip.AddrPortFrom(d.From, x.result.SPort)}) {
		return ""
	}
	r, why := x.onlyRecord(n, func(r *flowrecord.Record) bool { return r.Verdict == flowrecord.Dropped })
	if why == "" && (r.Client.Address != d.From || netip.AddrPortFrom(r.Server.Address, r.Port) != d.To ||
		r.Direction != string(d.Direction)) {
		return d.String()
	}
	return why
}

// isFirstAddress reports whether the address a is on the first interface of a running Pod. pod is that Pod's
// namespace/name. The result is false if the scenario has run a command in the Pod.
func (x *probeRecords) isFirstAddress(pod string, a netip.Addr) bool {
	if !slices.Contains(x.checker.world.RunningPods(), pod) {
		return false
	}
	s, err := x.checker.world.PodSource(pod)
	return err == nil && s.Pod == pod && s.Addr(a.Is6()) == a && !x.checker.world.Tampered(pod)
}

// isMachineOrService reports whether the address a belongs to a node or a Service, or is in the Service CIDR.
func (c *Checker) isMachineOrService(a netip.Addr) bool {
	return len(c.world.Holders(a)) > 0 || invariant.InPrefixes(c.cluster.Options.ServiceCIDRs, a) ||
		slices.ContainsFunc(c.trials.Targets(), func(t trials.Target) bool { return t.At.Addr() == a })
}

// serviceWith returns the namespace/name of the Service whose ClusterIP is the address a, or "" if there is none.
func (c *Checker) serviceWith(a netip.Addr) string {
	for _, o := range c.world.Kube.List(kube.KindService) {
		if s := o.(*corev1.Service); slices.Contains(s.Spec.ClusterIPs, a.String()) {
			return s.Namespace + "/" + s.Name
		}
	}
	return ""
}

// AgainstConntrack compares a node's flow log records with its conntrack entries, and describes each mismatch. The
// caller must pass only entries from the zones in which the switch translates Services.
//
// Each entry needs exactly one record. Each record of a delivered connection needs an entry, if the record is later
// than the time cutoff. The dialled address is not compared if the host has replaced it before the packet reached the
// switch.
func AgainstConntrack(
	records []flowrecord.Record, entries []datapath.ConntrackEntry, cutoff time.Time,
) (wrong []string) {
	matches := func(r *flowrecord.Record, e *datapath.ConntrackEntry) bool {
		server := netip.AddrPortFrom(r.Server.Address, r.Port)
		dialled := cmp.Or(r.Dialled, server)
		standIn := e.OrigDst.Addr().IsLinkLocalUnicast() || invariant.Unroutable(e.OrigDst.Addr())
		same := saysDelivered(r.Verdict) && r.Client.Address == e.OrigSrc.Addr() && server.Addr() == e.ReplySrc.Addr() &&
			(standIn || dialled.Addr() == e.OrigDst.Addr())
		if e.Proto == packet.ProtoICMP || e.Proto == packet.ProtoICMPv6 {
			return same && strings.HasPrefix(r.Protocol, "ICMP")
		}
		return same && strings.EqualFold(r.Protocol, packet.ProtoName(e.Proto)) && r.ClientPort == e.OrigSrc.Port() &&
			dialled.Port() == e.OrigDst.Port() && server.Port() == e.ReplySrc.Port()
	}
	found := make([]bool, len(records))
	for i := range entries {
		count := 0
		for j := range records {
			if matches(&records[j], &entries[i]) {
				found[j] = true
				count++
			}
		}
		if e := entries[i]; count != 1 {
			wrong = append(wrong, fmt.Sprintf("%d records have conntrack's entry %s %s -> %s, answered by %s", count,
				packet.ProtoName(e.Proto), e.OrigSrc, e.OrigDst, e.ReplySrc))
		}
	}
	for j, r := range records {
		if !found[j] && saysDelivered(r.Verdict) && r.Time.After(cutoff) {
			wrong = append(wrong, "conntrack has no entry for the record"+recordLines(records[j:j+1]))
		}
	}
	return wrong
}
