package policy

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/invariant/trials"
	"towtank/internal/netpol"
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

// AfterSettle tries connections of all Pods.
func (c *Checker) AfterSettle() { c.Try(trialsPerSettle, nil) }

// AtEffect tries connections of the Pods of a node whose switch was written to.
func (c *Checker) AtEffect(n *sim.Node, e effects.Entry) {
	if c.inUse && (e.Class == effects.Switch || e.Class == effects.Ports) {
		c.Try(trialsPerEffect, func(s *sim.Source) bool { return s.Node == n })
	}
}

// AtStart tries connections of the Pods whose ADD was just answered.
func (c *Checker) AtStart() {
	c.starting = slices.DeleteFunc(c.starting, func(pod string) bool {
		if c.world.PodRuns(pod) {
			c.Try(trialsPerPod, func(s *sim.Source) bool { return s.Pod == pod })
			return true
		}
		_, err := c.world.PodSource(pod)
		return err != nil
	})
}

// Try tries connections from and to the Pods that are wanted, all if that is nil. What is dropped is sent a
// second time from the same port, as the first packet may have left something behind.
func (c *Checker) Try(count int, wanted func(*sim.Source) bool) {
	if !c.inUse || !c.world.CanPeek() {
		return
	}
	var all, subjects []*sim.Source
	for _, src := range c.cluster.Running() {
		if c.world.PodRuns(src.Pod) {
			all = append(all, src)
			if wanted == nil || wanted(src) {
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
			if f := c.drawFlow(subjects[c.trials.Draw(len(subjects))], all); f.To.IsValid() && c.isWorthTrying(f) {
				// The network does not lead from outside to Pods.
				if routed := c.maybeByService(f); f.From.Ext == nil || routed.To != f.To {
					flows = append(flows, routed)
					break
				}
			}
		}
	}
	if len(flows) == 0 {
		return
	}
	c.trials.Peek(denyRule, func(p trials.Prober) {
		for _, f := range flows {
			o, ok := p.Send(f)
			if !ok || o.Result.Verdict != sim.Drop {
				continue
			}
			f.SPort = o.Result.SPort
			o, ok = p.Send(f)
			if ok && o.Result.Verdict == sim.Drop && o.Result.Denied != nil {
				c.Denied(&o, c.DirectWay(f))
			}
		}
	})
}

// DirectWay returns the way of a flow from a Pod or a node straight to a Pod, and nil for any other flow.
func (c *Checker) DirectWay(f sim.Flow) *netpol.Way {
	if f.From.Node == nil || c.cluster.PodAt(f.To) == "" {
		return nil
	}
	way := WayOf(f)
	return &way
}

// drawFlow draws a connection from or to a Pod. Its address is invalid if there is none.
func (c *Checker) drawFlow(pod *sim.Source, all []*sim.Source) sim.Flow {
	other, nodes, hosts := all[c.trials.Draw(len(all))], c.world.Nodes(), c.world.Externals()
	switch c.trials.Draw(8) {
	case 0:
		other = c.world.NodeSource(nodes[c.trials.Draw(len(nodes))])
	case 1:
		if len(hosts) > 0 {
			other = c.world.ExternalSource(hosts[c.trials.Draw(len(hosts))])
		}
	}
	from := pod
	to := other
	if c.trials.Draw(2) == 0 {
		from = other
		to = pod
	}
	v6 := c.trials.Draw(2) == 0
	if !pod.Addr(v6).IsValid() {
		v6 = !v6
	}
	f := sim.Flow{From: from, To: to.Addr(v6), Proto: packet.ProtoICMP}
	if from == to || from.NS == nil || to.NS == nil || !from.Addr(v6).IsValid() ||
		(from.Pod != "" && f.To.IsValid() && from.AddrTo(f.To) != from.Addr(v6)) {
		return sim.Flow{}
	}
	if v6 {
		f.Proto = packet.ProtoICMPv6
	}
	ports := to.NS.Listening()
	if len(ports) == 0 || c.trials.Draw(8) == 0 {
		return f
	}
	var proto string
	_, _ = fmt.Sscanf(ports[c.trials.Draw(len(ports))], "%s %d", &proto, &f.Port)
	f.Proto = map[string]uint8{"tcp": packet.ProtoTCP, "udp": packet.ProtoUDP, "sctp": packet.ProtoSCTP}[proto]
	if c.trials.Draw(8) == 0 {
		f.Port++ // nobody need listen: a refusal shows that it came through
	}
	return f
}

// isWorthTrying reports whether a policy has a say in a connection, or may have had one a moment ago.
func (c *Checker) isWorthTrying(f sim.Flow) bool {
	x := connectionOf(f.From.AddrTo(f.To), netip.AddrPortFrom(f.To, f.Port), f.Proto)
	x.From.Pod, x.To.Pod = f.From.Pod, c.cluster.PodAt(f.To)
	for i, n := range []*sim.Node{f.From.Node, c.cluster.NodeOfPodAt(f.To)} {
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
	return c.trials.Draw(2*drawsPerTrial) == 0
}

// maybeByService sends some flows to a Service that may lead to their Pod, and those from outside all.
func (c *Checker) maybeByService(f sim.Flow) sim.Flow {
	pod := c.cluster.PodAt(f.To)
	if pod == "" || (f.From.Ext == nil && c.trials.Draw(3) != 0) {
		return f
	}
	object := c.cluster.NodeOfPodAt(f.To).Told().Pods[pod]
	var frontends []netip.AddrPort
	for _, o := range c.world.Kube.List(kube.KindService) {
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
					frontends = append(frontends, netip.AddrPortFrom(ip, uint16(p.Port)))
				}
			}
			if nodes := c.world.Nodes(); p.NodePort != 0 {
				frontends = append(frontends,
					netip.AddrPortFrom(nodes[c.trials.Draw(len(nodes))].Transport(f.To.Is6()), uint16(p.NodePort)))
			}
		}
	}
	if len(frontends) > 0 {
		at := frontends[c.trials.Draw(len(frontends))]
		f.To, f.Port = at.Addr(), at.Port()
	}
	return f
}
