package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

const (
	outsideTarget = "outside the cluster"
	apiTarget     = "API server"
	nodesAddress  = "its node's address"
)

// exit is an Egress, with the Pods that it applies to.
type exit struct {
	*v1beta1.Egress
	pods set
}

func (c *cluster) findExits() {
	for _, e := range list[*v1beta1.Egress](c, kube.KindEgress) {
		to := e.Spec.AppliedTo
		if to.PodSelector == nil && to.NamespaceSelector == nil {
			continue
		}
		x, s := exit{Egress: e}, policy.PodsOf(to.NamespaceSelector, to.PodSelector)
		for _, p := range c.everyPod {
			if s.InNamespace(p.Namespace, c.namespaces[p.Namespace]) && s.Pods.Matches(labels.Set(p.Labels)) {
				x.pods.add(p.index)
			}
		}
		c.exits = append(c.exits, x)
	}
}

func (c *cluster) exitsOf(p *pod) []exit {
	return slices.DeleteFunc(slices.Clone(c.exits), func(e exit) bool { return !e.pods.has(p.index) })
}

// egress adds the lines of the world outside: one for each port that is named in each region, and one for the others.
func (c *cluster) egress() {
	if c.outside == nil {
		return
	}
	for _, w := range c.dialling {
		for _, p := range w.clients {
			if p.Pod != nil {
				w.client.related = union(w.client.related, "Namespace "+p.Namespace)
			}
			for _, e := range c.exitsOf(p) {
				w.client.related = union(w.client.related, "Egress "+e.Name)
				for _, a := range e.Spec.Addresses() {
					w.client.related = union(w.client.related, "ExternalIPPool "+a.Pool)
				}
			}
		}
	}
	if !c.asked.egress {
		c.usualWayOut(&line{dialled: policy.Port(policy.UsualPort, corev1.ProtocolTCP)})
		return
	}
	for _, r := range c.regions {
		if !c.outside.Addr(r.addr.Is6()).IsValid() {
			continue
		}
		for _, piece := range r.ports {
			c.wayOut(&line{region: r, port: piece, dialled: policy.Port(piece.First, piece.Protocol)})
		}
		switch l := (&line{region: r, dialled: r.other}); {
		case r.other.Protocol == "":
		case r.network.Bits() == 0 && r.other.Has(policy.UsualPort, corev1.ProtocolTCP) && !c.namesOutsideHost():
			c.usualWayOut(l)
		default:
			c.wayOut(l)
		}
	}
}

// namesOutsideHost reports whether a rule names the made-up address of the host beside the nodes.
func (c *cluster) namesOutsideHost() bool {
	return slices.ContainsFunc(c.regions, func(r *region) bool {
		return r.network.Bits() > 0 && (len(r.alike) > 0 || r.network.Contains(c.outside.Addr(r.addr.Is6())))
	})
}

func (c *cluster) addWayOut(l *line) {
	l.kind, l.target = toOutside, outsideTarget
	if l.id = outsideTarget + " " + l.port.String(); l.region != nil {
		l.id += l.region.network.String()
	}
	c.lines = append(c.lines, l)
}

// usualWayOut has every Pod dial the host beside the nodes, to learn the address with which each one leaves.
func (c *cluster) usualWayOut(l *line) {
	c.addWayOut(l)
	for _, w := range c.dialling {
		if w.elsewhere {
			continue
		}
		var each []*outcome
		ofNode := false
		for _, p := range w.clients {
			o := &outcome{}
			for i, ip := range p.addresses {
				if to := c.outside.Addr(ip.Is6()); to.IsValid() &&
					(l.region == nil || l.region.addr.Is6() == ip.Is6()) {
					host := end{addr: to, standsFor: c.unnamed(policy.Family(to))}
					c.leave(o, p, destination{host, policy.UsualPort, corev1.ProtocolTCP}, i == 0)
				}
			}
			if len(o.seen) > 0 && o.seen[0] == nodesAddress && len(o.as) > 0 {
				if ofNode {
					o.as = o.as[1:]
				}
				ofNode = true
			}
			each = append(each, o)
		}
		if o := merge(each); o.tried > 0 {
			l.groups = append(l.groups, group{setOf(w.client.index), o})
		}
	}
}

// wayOut dials a port of the address that stands for a region.
func (c *cluster) wayOut(l *line) {
	c.addWayOut(l)
	at := netip.AddrPortFrom(l.region.addr, l.dialled.First)
	l.isAPI = l.region.network.IsSingleIP() && len(l.region.alike) == 0 &&
		l.port == policy.Port(at.Port(), corev1.ProtocolTCP) && slices.Contains(c.Plan.APIServer, at)
	c.dialOut(l, destination{c.standIn(l.region.addr), l.dialled.First, l.dialled.Protocol})
}

// dialOut adds to a line what becomes of the connections to some addresses that no Pod has.
func (c *cluster) dialOut(l *line, to ...destination) {
	q := dialling{to: to, dial: func(p *pod) *outcome {
		o := &outcome{}
		for _, d := range to {
			if p.hasFamily(d.addr) {
				c.leave(o, p, d, false)
			}
		}
		if to[0].isAPIServer && o.passed && o.stopped && len(o.doubts) == 0 {
			o.doubts = union(o.doubts, because(Unknown, "An egress rule allows only one of the usual ports of an API "+
				"server, 443 and 6443. To settle this, add its address to the input: kubectl get endpointslices "+
				"kubernetes -o yaml"))
			o.certain = false
		}
		return o
	}}
	for _, e := range c.exits {
		q.splits = append(q.splits, e.pods)
	}
	c.fromInside(l, q)
}

// leave has a Pod dial an address outside. With ofNode it notes the source address even if that is its node's.
func (c *cluster) leave(o *outcome, p *pod, d destination, ofNode bool) {
	to, applied := d.addr, c.exitsOf(p)
	probe := lang.Probe{From: c.address(p), To: podTarget(lang.Address{Kind: lang.AddrIP, IP: to}, d.port,
		d.protocol)}
	usual := to == c.outside.Addr(to.Is6()) && d.port == policy.UsualPort && d.protocol == corev1.ProtocolTCP
	if usual {
		probe.To = lang.Target{Address: lang.Address{Kind: lang.AddrExternal, Name: c.t.Outside}}
		if to.Is6() && c.outside.Addr(false).IsValid() {
			probe.Flow.Family = "v6"
		}
	}
	f := sim.Flow{From: p.source, To: to, Port: d.port, Proto: kube.ProtocolNumber(d.protocol)}
	for _, b := range c.dial(f) {
		a := attempt{from: p, flow: f, Branch: b, to: d, probe: probe}
		// A machine that refuses the connection was reached: only the host that is there for it listens on every port.
		if b.Verdict != sim.OK && (b.Verdict != sim.Reject || b.At != d.at()) {
			if a.why = c.stopped(f, b); a.why == nil && (usual || c.byGateway(applied) == nil) {
				a.why = cmp.Or(c.byGateway(applied), c.byTrace(p.of.id+" leaves", probe, b.Verdict))
			}
		}
		failed := o.failed
		if c.record(o, a); b.Verdict != sim.OK || o.failed > failed || c.nodeAt[to] != nil {
			continue
		}
		seen := c.seenAs(b.Source, applied)
		if seen != nodesAddress || ofNode {
			o.as = union(o.as, b.Source.String())
		}
		o.seen = union(o.seen, seen)
	}
}

// apiServer adds the line of the API server, at the endpoints of its Service. If the input does not have them, an
// address that no rule names stands for them, with both ports that API servers usually have.
func (c *cluster) apiServer() {
	if !c.asked.egress {
		return
	}
	var to []destination
	for _, at := range c.Plan.APIServer {
		if c.podAt[at.Addr()] == nil && c.outside.Addr(at.Addr().Is6()).IsValid() {
			to = append(to, c.destinationAt(at, corev1.ProtocolTCP))
		}
	}
	i := slices.IndexFunc(c.regions, func(r *region) bool { return c.outside.Addr(r.addr.Is6()).IsValid() })
	if len(to) == 0 && i >= 0 {
		api := end{addr: c.standIn(c.regions[i].addr).addr, isAPIServer: true}
		for _, port := range []uint16{6443, 443} {
			to = append(to, destination{api, port, corev1.ProtocolTCP})
		}
	}
	if len(to) > 0 {
		l := &line{kind: toAPIServer, target: apiTarget, id: apiTarget}
		c.lines = append(c.lines, l)
		c.dialOut(l, to...)
		for _, g := range l.groups {
			g.as, g.seen, g.open, g.shut = nil, nil, nil, nil
		}
	}
}

// tellOfEgresses gives the reasons of Egresses that have no node, or no Pod.
func (c *cluster) tellOfEgresses() {
	if c.Namespace != "" { // Egresses are of no namespace: those count that apply to its Pods
		c.lists[kube.KindPod] = nil
		for _, w := range c.workloads {
			for _, p := range w.pods {
				if w.rank() == 0 {
					c.lists[kube.KindPod] = append(c.lists[kube.KindPod], p.Pod)
				}
			}
		}
		defer delete(c.lists, kube.KindPod)
	}
	withoutNode, withoutPod := c.why.Egresses()
	for _, why := range withoutNode {
		c.t.general = append(c.t.general, c.tell(because(Unreached, "%s", why)))
	}
	for _, why := range withoutPod {
		if c.Namespace == "" {
			c.t.general = append(c.t.general, c.tell(because(None, "%s", why)))
		}
	}
}

// seenAs says with which address a Pod leaves. One that a pool has given is another one in another cluster.
func (c *cluster) seenAs(source netip.Addr, applied []exit) string {
	for _, e := range applied {
		for i, a := range e.Spec.Addresses() {
			if ip, _ := netip.ParseAddr(a.IP); ip != source {
				continue
			}
			if c.Plan != nil {
				given := c.Plan.Objects["Egress "+e.Name].Map("spec")
				if given.Text("egressIP") == "" && len(given.Texts("egressIPs")) <= i {
					var ranges []string
					for _, r := range c.Plan.Objects["ExternalIPPool "+a.Pool].Maps("spec", "ipRanges") {
						ranges = append(ranges, cmp.Or(r.Text("cidr"), r.Text("start")+"-"+r.Text("end")))
					}
					return fmt.Sprintf("of Egress %s from pool %s, %s", e.Name, a.Pool, some(ranges))
				}
			}
			return source.String()
		}
	}
	if c.nodeAt[source] != nil {
		return nodesAddress
	}
	return source.String()
}

// byGateway is the cause where Pods leave by the gateway of a pool, and the simulation has no router there; else nil.
func (c *cluster) byGateway(applied []exit) *cause {
	for _, e := range applied {
		for _, a := range e.Spec.Addresses() {
			o, _ := c.world.Kube.Get(kube.KindExternalIPPool, "", a.Pool)
			if pool, ok := o.(*v1beta1.ExternalIPPool); ok && pool.Spec.SubnetInfo != nil && c.Plan != nil &&
				e.Status.EgressNode != "" {
				return because(Unknown, "The Pods of Egress %s leave as %s by the gateway %s, which is outside the "+
					"simulation",
					e.Name, a.IP, pool.Spec.SubnetInfo.Gateway)
			}
		}
	}
	return nil
}
