package check

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// How many connections are tried for invariant 8: after a settle, after a write to a switch, and of a Pod whose ADD was
// just answered. For each, up to drawsPerTrial are drawn, to find one in which a policy has a say.
const (
	trialsPerSettle = 24
	trialsPerEffect = 6
	trialsPerPod    = 6
	drawsPerTrial   = 4
)

// draw returns a number below n, by SplitMix64. The world's chance is not for checks: they must not change a run.
func (c *Checker) draw(n int) int {
	c.drawn += 0x9e3779b97f4a7c15
	z := (c.drawn ^ c.drawn>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return int((z ^ z>>31) % uint64(n))
}

// policiesAtEffect tries connections of the Pods of a node whose switch was written to.
func (c *Checker) policiesAtEffect(n *sim.Node, e effects.Entry) {
	if c.policed && (e.Class == effects.Switch || e.Class == effects.Ports) {
		c.tryPolicies(trialsPerEffect, func(s *sim.Source) bool { return s.Node == n })
	}
}

// policiesAtStart tries connections of the Pods whose ADD was just answered.
func (c *Checker) policiesAtStart() {
	c.starting = slices.DeleteFunc(c.starting, func(pod string) bool {
		if c.w.PodRuns(pod) {
			c.tryPolicies(trialsPerPod, func(s *sim.Source) bool { return s.Pod == pod })
			return true
		}
		_, err := c.w.PodSource(pod)
		return err != nil
	})
}

// tryPolicies tries connections from and to the Pods that are wanted, all if that is nil. What is dropped is sent a
// second time from the same port, as the first packet may have left something behind.
func (c *Checker) tryPolicies(count int, wanted func(*sim.Source) bool) {
	if !c.policed || !c.w.CanPeek() {
		return
	}
	var all, subjects []*sim.Source
	c.listRunning()
	for _, src := range c.running {
		if c.w.PodRuns(src.Pod) {
			if all = append(all, src); wanted == nil || wanted(src) {
				subjects = append(subjects, src)
			}
		}
	}
	if len(subjects) == 0 {
		return
	}
	var flows []sim.Flow
	for range count {
		for range drawsPerTrial {
			if f := c.drawFlow(subjects[c.draw(len(subjects))], all); f.To.IsValid() && c.matters(f) {
				// The network does not lead from outside to Pods.
				if way := c.maybeByService(f); f.From.Ext == nil || way.To != f.To {
					flows = append(flows, way)
					break
				}
			}
		}
	}
	if len(flows) == 0 {
		return
	}
	err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for _, f := range flows {
			c.count++
			r, err := probe(f)
			if err != nil || r.Verdict != sim.Drop {
				continue
			}
			f.SPort = r.SPort
			if r, err = probe(f); err == nil && r.Verdict == sim.Drop {
				c.blame(f, r)
			}
		}
	})
	if err != nil {
		c.pending = append(c.pending, Result{ID: 8, Detail: err.Error()})
	}
}

// blame notes a failure if it is policies that have dropped a connection which all states allow. While things change,
// much else may drop it.
func (c *Checker) blame(f sim.Flow, r sim.Result) {
	d := r.Denied
	if d == nil {
		return
	}
	// The node says what it has judged, and is believed where a Service has a say.
	n, x := c.w.Node(d.Node), connectionOf(d.From, d.To, f.Proto)
	subject := x.To.Addr
	if d.Direction == netpol.Egress {
		subject = x.From.Addr
	}
	if c.nodeOfPodAt(subject) != n || c.inTransit(n, x.To.Addr) {
		return
	}
	x.FromNode = f.From.Pod == "" && f.From.Node == n && f.To == x.To.Addr
	if d.Direction == netpol.Egress && c.mayDenyHolder(n, x) {
		return
	}
	may, _, x := c.may(false, n, d.Direction, x)
	c.explained(n, f, r, x)
	if !may || f.From.Node != nil && c.podAt(f.To) != "" && !c.denied(f) {
		c.policyFailure(n, f, "drop", fmt.Sprintf("is dropped, though every state that the node was told of allows "+
			"it: %s", d))
	}
}

// mayDenyHolder reports whether a connection goes to the address of an Egress or a load balancer, and a node may deny
// it by a rule for the holder of that address.
func (c *Checker) mayDenyHolder(n *sim.Node, x netpol.Connection) bool {
	to := x.To.Addr
	return c.podAt(to) == "" && slices.ContainsFunc(c.w.Nodes(), func(holder *sim.Node) bool {
		if !c.ever(n, func(v *reference.View) bool { return v.SaysHeld(to, holder.Name()) }) {
			return false
		}
		x.To.Holder = holder.Name()
		may, _, _ := c.may(false, n, netpol.Egress, x)
		return may
	})
}

// drawFlow draws a connection from or to a Pod. Its address is invalid if there is none.
func (c *Checker) drawFlow(pod *sim.Source, all []*sim.Source) sim.Flow {
	other, nodes, hosts := all[c.draw(len(all))], c.w.Nodes(), c.w.Externals()
	switch c.draw(8) {
	case 0:
		other = c.w.NodeSource(nodes[c.draw(len(nodes))])
	case 1:
		if len(hosts) > 0 {
			other = c.w.ExternalSource(hosts[c.draw(len(hosts))])
		}
	}
	from, to := pod, other
	if c.draw(2) == 0 {
		from, to = other, pod
	}
	v6 := c.draw(2) == 0
	if !pod.Addr(v6).IsValid() {
		v6 = !v6
	}
	f := sim.Flow{From: from, To: to.Addr(v6), Proto: packet.ProtoICMP}
	if from == to || from.NS == nil || to.NS == nil || !from.Addr(v6).IsValid() ||
		from.Pod != "" && f.To.IsValid() && from.AddrTo(f.To) != from.Addr(v6) {
		return sim.Flow{}
	}
	if v6 {
		f.Proto = packet.ProtoICMPv6
	}
	ports := to.NS.Listening()
	if len(ports) == 0 || c.draw(8) == 0 {
		return f
	}
	var proto string
	_, _ = fmt.Sscanf(ports[c.draw(len(ports))], "%s %d", &proto, &f.Port)
	f.Proto = map[string]uint8{"tcp": packet.ProtoTCP, "udp": packet.ProtoUDP, "sctp": packet.ProtoSCTP}[proto]
	if c.draw(8) == 0 {
		f.Port++ // nobody need listen: a refusal shows that it came through
	}
	return f
}

// matters reports whether a policy has a say in a connection, or may have had one a moment ago.
func (c *Checker) matters(f sim.Flow) bool {
	x := connectionOf(f.From.AddrTo(f.To), netip.AddrPortFrom(f.To, f.Port), f.Proto)
	x.From.Pod, x.To.Pod = f.From.Pod, c.podAt(f.To)
	for i, n := range []*sim.Node{f.From.Node, c.nodeOfPodAt(f.To)} {
		if n == nil {
			continue
		}
		d := []netpol.Direction{netpol.Egress, netpol.Ingress}[i]
		for _, l := range c.statesOf(n).lives {
			if v := l.state(n.Name()).Judge(d, x); !v.Open || v.Blind {
				return true
			}
		}
	}
	return c.draw(2*drawsPerTrial) == 0
}

// maybeByService sends some flows to a Service that may lead to their Pod, and those from outside all.
func (c *Checker) maybeByService(f sim.Flow) sim.Flow {
	pod := c.podAt(f.To)
	if pod == "" || f.From.Ext == nil && c.draw(3) != 0 {
		return f
	}
	object := c.nodeOfPodAt(f.To).Told().Pods[pod]
	var ways []netip.AddrPort
	for _, o := range c.w.Kube.List(kube.KindService) {
		svc := o.(*corev1.Service)
		selects := object != nil && svc.Namespace == object.Namespace && len(svc.Spec.Selector) > 0
		for key, value := range svc.Spec.Selector {
			selects = selects && object.Labels[key] == value
		}
		for _, p := range svc.Spec.Ports {
			if !selects || kube.ProtocolNumber(p.Protocol) != f.Proto {
				continue
			}
			for _, text := range svc.Spec.ClusterIPs {
				if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() == f.To.Is6() && f.From.Ext == nil {
					ways = append(ways, netip.AddrPortFrom(ip, uint16(p.Port)))
				}
			}
			if nodes := c.w.Nodes(); p.NodePort != 0 {
				ways = append(ways,
					netip.AddrPortFrom(nodes[c.draw(len(nodes))].Transport(f.To.Is6()), uint16(p.NodePort)))
			}
		}
	}
	if len(ways) > 0 {
		at := ways[c.draw(len(ways))]
		f.To, f.Port = at.Addr(), at.Port()
	}
	return f
}
