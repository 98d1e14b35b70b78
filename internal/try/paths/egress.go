package paths

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// addOutsideLines tests the connections from Pods to addresses outside the cluster, and adds the results to c.Facts.
//
// If c.scope.testsEgress is set, it tests each range of outside addresses that policy rules treat alike. Each such
// range gets one result for each port range that rules name, and one result for all other ports. Otherwise it tests
// only the simulated external host c.Outside.
func (c *Dialler) addOutsideLines() {
	if c.Outside == nil {
		return
	}
	if !c.scope.testsEgress {
		c.dialOutsideHost(&facts.Line{Dialled: policy.Port(policy.UsualPort, corev1.ProtocolTCP)})
		return
	}
	for _, r := range c.Facts.Regions {
		if !c.Outside.Addr(r.Addr.Is6()).IsValid() {
			continue
		}
		for _, piece := range r.Ports {
			c.dialRegion(&facts.Line{Region: r, Port: piece, Dialled: policy.Port(piece.First, piece.Protocol)})
		}
		switch l := (&facts.Line{Region: r, Dialled: r.Other}); {
		case r.Other.Protocol == "":
		case r.Network.Bits() == 0 && r.Other.Has(policy.UsualPort, corev1.ProtocolTCP) && !c.namesOutsideHost():
			c.dialOutsideHost(l)
		default:
			c.dialRegion(l)
		}
	}
}

// namesOutsideHost reports whether a CIDR in some rule, other than a /0, may contain the address of the simulated
// external host c.Outside. The simulation invented that address, so such a match would be an accident.
func (c *Dialler) namesOutsideHost() bool {
	return slices.ContainsFunc(c.Facts.Regions, func(r *model.Region) bool {
		return r.Network.Bits() > 0 && (len(r.Alike) > 0 || r.Network.Contains(c.Outside.Addr(r.Addr.Is6())))
	})
}

// addOutsideLine adds l, the results for one target outside the cluster, to c.Facts. It first sets l.Kind, l.Target and
// l.ID. It tests no connections, so the caller must fill in the outcomes.
func (c *Dialler) addOutsideLine(l *facts.Line) {
	l.Kind = facts.ToOutside
	l.Target = facts.OutsideTarget
	l.ID = facts.OutsideTarget + " " + l.Port.String()
	if l.Region != nil {
		l.ID += l.Region.Network.String()
	}
	c.Facts.AddLine(l)
}

// dialOutsideHost finds out with which source address each client Pod leaves the cluster. To do so, it connects from
// each Pod to the simulated external host c.Outside. It stores the outcomes in l, and adds l to c.Facts. If only one
// namespace is tested, it skips the workloads of other namespaces.
func (c *Dialler) dialOutsideHost(l *facts.Line) {
	c.addOutsideLine(l)
	if l.Region != nil {
		l.To = []model.Destination{{End: c.StandIn(l.Region.Addr), Port: l.Dialled.First, Protocol: l.Dialled.Protocol}}
	}
	for _, w := range c.Cluster.Dialling {
		if w.Elsewhere {
			continue
		}
		var each []*facts.Outcome
		ofNode := false
		for _, p := range w.Clients {
			o := &facts.Outcome{}
			for i, ip := range p.Addresses {
				if to := c.Outside.Addr(ip.Is6()); to.IsValid() &&
					(l.Region == nil || l.Region.Addr.Is6() == ip.Is6()) {
					host := model.End{Addr: to, StandsFor: c.unnamedAddress(policy.Family(to))}
					destination := model.Destination{End: host, Port: policy.UsualPort, Protocol: corev1.ProtocolTCP}
					c.DialOutside(o, p, destination, i == 0)
				}
			}
			if len(o.Seen) > 0 && o.Seen[0] == facts.NodesAddress && len(o.As) > 0 {
				if ofNode {
					o.As = o.As[1:]
				}
				ofNode = true
			}
			each = append(each, o)
		}
		if o := facts.Merge(each); o.Tried > 0 {
			l.Groups = append(l.Groups, facts.Group{Clients: bitset.Of(w.Client.Index), Outcome: o})
		}
	}
}

// dialRegion tests the connections from all client Pods to an address range outside the cluster. The caller sets the
// range in l.Region, and the port in l.Dialled. One address is tested for the whole range. dialRegion stores the
// outcomes in l, and adds l to c.Facts.
func (c *Dialler) dialRegion(l *facts.Line) {
	c.addOutsideLine(l)
	at := netip.AddrPortFrom(l.Region.Addr, l.Dialled.First)
	l.IsAPI = l.Region.Network.IsSingleIP() && len(l.Region.Alike) == 0 &&
		l.Port == policy.Port(at.Port(), corev1.ProtocolTCP) && slices.Contains(c.Plan.APIServer, at)
	c.dialOut(l, model.Destination{End: c.StandIn(l.Region.Addr), Port: l.Dialled.First, Protocol: l.Dialled.Protocol})
}

// dialOut tests the connections from all client Pods to the given destinations, which must not be Pods. The
// destinations together form one target, and the outcomes for that target are added to l.
func (c *Dialler) dialOut(l *facts.Line, to ...model.Destination) {
	spec := dialSpec{to: to, dial: func(p *model.Pod) *facts.Outcome {
		o := &facts.Outcome{}
		for _, d := range to {
			if p.HasFamily(d.Addr) {
				c.DialOutside(o, p, d, false)
			}
		}
		if to[0].IsAPIServer && o.Passed && o.Stopped && len(o.Doubts) == 0 {
			o.Doubts = lists.Union(o.Doubts,
				facts.Because(facts.Unknown, "An egress rule allows only one of the usual ports of an API "+
					"server, 443 and 6443. To settle this, add its address to the input: kubectl get endpointslices "+
					"kubernetes -o yaml"))
			o.Certain = false
		}
		return o
	}}
	for _, e := range c.Cluster.Egresses {
		spec.splits = append(spec.splits, e.Pods)
		if len(e.Status.Holders()) > 1 { // the address depends on each Pod's placement
			for i := range e.Pods.All() {
				spec.splits = append(spec.splits, bitset.Of(i))
			}
		}
	}
	c.dialFromPods(l, spec)
}

// DialOutside simulates a connection from Pod p to the destination d outside the cluster, and adds the result to the
// outcome o. If the connection works, it also records in o the source address that the destination sees.
//
// If that source address belongs to a node, it is described as a node's address. The IP itself is then added to o.As,
// the list of source IPs, only if listNodeIP is true.
func (c *Dialler) DialOutside(o *facts.Outcome, p *model.Pod, d model.Destination, listNodeIP bool) {
	to, applied := d.Addr, c.Cluster.EgressesOf(p, d.Addr)
	isSame := func(a, b model.AppliedEgress) bool { return a.Egress == b.Egress }
	isStoodIn := d.StandsFor.IsValid() && !slices.EqualFunc(applied, c.Cluster.EgressesOf(p, d.StandsFor), isSame)
	probe := lang.Probe{From: p.Address, To: podTarget(lang.Address{Kind: lang.AddrIP, IP: to}, d.Port,
		d.Protocol)}
	usual := to == c.Outside.Addr(to.Is6()) && d.Port == policy.UsualPort && d.Protocol == corev1.ProtocolTCP
	if usual {
		probe.To = lang.Target{Address: lang.Address{Kind: lang.AddrExternal, Name: c.Cluster.OutsideName}}
		if to.Is6() && c.Outside.Addr(false).IsValid() {
			probe.Flow.Family = "v6"
		}
	}
	f := sim.Flow{From: c.sourceOf(p), To: to, Port: d.Port, Proto: kube.ProtocolNumber(d.Protocol)}
	branches := []sim.Branch{{Result: sim.Result{Verdict: sim.OK}}} // used if the computed verdict is "blocked"
	link := c.Judge.LinkOf(p, d)
	if !c.nodesAreUniform() || !c.Plan.SwitchesIgnorePolicies || c.Judge.Decide(link, c.Cluster.Real).Blocked == nil {
		branches = c.dial(f)
	}
	for _, b := range branches {
		a := attempt{from: p, flow: f, Branch: b, to: d, probe: probe}
		// A machine that refuses the connection counts as reached, because only the made-up host listens on every port.
		if b.Verdict != sim.OK && (b.Verdict != sim.Reject || b.At != d.At()) {
			a.cause = c.dropCause(f, b)
			if a.cause == nil {
				a.cause = c.tracedCause(p.Of.ID+" leaves", probe, b)
			}
		}
		failed := o.Failed
		c.Record(o, a)
		if b.Verdict != sim.OK || o.Failed > failed || c.Cluster.NodeNameAt[to] != "" {
			continue
		}
		if isStoodIn {
			o.Doubts = lists.Union(o.Doubts, c.Judge.CachedDoubt("The simulation itself uses %s, "+
				"so it cannot test which Egress applies to that address. %s", d.StandsFor, judge.AddNodes))
			continue
		}
		for _, source := range possibleSources(p, b.Source, applied) {
			seen, by := c.describeSource(source, applied)
			if seen != facts.NodesAddress || listNodeIP {
				o.As = lists.Union(o.As, source.String())
			}
			o.Seen, o.Sources = lists.Union(o.Seen, seen), lists.Union(o.Sources, by)
		}
	}
}

// possibleSources returns the source addresses that Pod p may have when it leaves a real cluster. The argument
// simulated is the source address that the Pod had in the simulation, and the argument applied lists the Egress objects
// that apply to the Pod.
//
// Normally the result is just the simulated address. An Egress may, however, have one address for each zone. The result
// then has all those addresses, unless the manifests fix the Pod's node or zone.
func possibleSources(p *model.Pod, simulated netip.Addr, applied []model.AppliedEgress) []netip.Addr {
	for _, e := range applied {
		all := e.ZoneAddresses(policy.Family(simulated))
		isFixed := p.Placement == model.Placed || p.Spec.NodeSelector[corev1.LabelTopologyZone] != ""
		if !isFixed && slices.Contains(all, simulated) {
			return all
		}
	}
	return []netip.Addr{simulated}
}

// addAPIServerLine tests the connections from Pods to the endpoints of the API server, and adds the results to c.Facts
// as one target. If the input manifests lack those endpoints, it instead tests an outside address that no rule names,
// on the usual ports 6443 and 443.
//
// It does nothing unless c.scope.testsEgress is set, and there are policies or the user has stated expected results.
func (c *Dialler) addAPIServerLine() {
	if !c.scope.testsEgress || (!c.scope.hasPolicies && c.Expect == nil) {
		return
	}
	var to []model.Destination
	for _, at := range c.Plan.APIServer {
		if c.Cluster.PodAt[at.Addr()] == nil && c.Outside.Addr(at.Addr().Is6()).IsValid() {
			to = append(to, c.Cluster.DestinationAt(at, corev1.ProtocolTCP))
		}
	}
	i := slices.IndexFunc(c.Facts.Regions, func(r *model.Region) bool { return c.Outside.Addr(r.Addr.Is6()).IsValid() })
	if len(to) == 0 && i >= 0 {
		api := model.End{Addr: c.StandIn(c.Facts.Regions[i].Addr).Addr, IsAPIServer: true}
		for _, port := range []uint16{6443, 443} {
			to = append(to, model.Destination{End: api, Port: port, Protocol: corev1.ProtocolTCP})
		}
	}
	if len(to) > 0 {
		l := &facts.Line{Kind: facts.ToAPIServer, Target: facts.APITarget, ID: facts.APITarget}
		c.Facts.AddLine(l)
		c.dialOut(l, to...)
		for _, g := range l.Groups {
			g.As = nil
			g.Seen = nil
			g.Sources = nil
			g.Open = nil
			g.Shut = nil
		}
	}
}

// findIdleEgresses adds a message to c.Facts.General for each Egress that selects a tested Pod but is assigned to no
// node. If all namespaces are tested, it also adds a message for each Egress that selects no Pod.
func (c *Dialler) findIdleEgresses() {
	tested := c.explainerOf(testedPods{c.Cluster})
	withoutNode, withoutPod := tested.Egresses()
	for _, why := range withoutNode {
		c.Facts.General = append(c.Facts.General, facts.Because(facts.Unreached, "%s", why))
	}
	for _, why := range withoutPod {
		if c.Cluster.Namespace == "" {
			c.Facts.General = append(c.Facts.General, facts.Because(facts.None, "%s", why))
		}
	}
}

// testedPods is a view of a cluster that hides the Pods of untested namespaces. Egresses are cluster-scoped, so this
// limits the report to the Egresses that apply to a tested Pod.
type testedPods struct{ *model.Cluster }

func (t testedPods) List(kind kube.Kind) []runtime.Object {
	if kind != kube.KindPod || t.Namespace == "" {
		return t.Cluster.List(kind)
	}
	return slices.DeleteFunc(slices.Clone(t.Cluster.List(kind)),
		func(o runtime.Object) bool { return !t.TestsNamespace(o.(*corev1.Pod).Namespace) })
}

// describeSource returns a description of the source address with which a Pod left the cluster. The second result names
// the Egress object or the node that provided the address. The argument applied lists the Egress objects that apply to
// the Pod.
//
// If the address was allocated from an ExternalIPPool, the description names the pool instead of the address, because
// the address would differ in another cluster.
func (c *Dialler) describeSource(source netip.Addr, applied []model.AppliedEgress) (string, facts.Source) {
	for _, e := range applied {
		for i, a := range e.Spec.Addresses() {
			if ip, _ := netip.ParseAddr(a.IP); ip != source {
				continue
			}
			by := facts.Source{Name: facts.EgressPrefix + e.Name}
			if c.Plan != nil {
				given := c.Plan.Objects["Egress "+e.Name].Map("spec")
				if given.Text("egressIP") == "" && len(given.Texts("egressIPs")) <= i {
					var ranges []string
					for _, r := range c.Plan.Objects["ExternalIPPool "+a.Pool].Maps("spec", "ipRanges") {
						ranges = append(ranges, cmp.Or(r.Text("cidr"), r.Text("start")+"-"+r.Text("end")))
					}
					return fmt.Sprintf("of Egress %s from pool %s, %s", e.Name, a.Pool, lists.Summarize(ranges)), by
				}
			}
			by.Address = source.String()
			return by.Address, by
		}
	}
	if c.Cluster.NodeNameAt[source] != "" {
		return facts.NodesAddress, facts.Source{Name: facts.NodeSource}
	}
	if c.Facts.AgentConfig.NoSNAT {
		return "its own address", facts.Source{Name: facts.PodSource}
	}
	// a Pod's own address is not chosen by the user either
	return source.String(), facts.Source{Name: facts.NodeSource}
}
