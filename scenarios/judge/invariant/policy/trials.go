package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// The numbers of test connections, or trials, for network policies: after the cluster has settled, after a write to a
// switch, and for a Pod whose CNI ADD has just returned. For each trial, up to drawsPerTrial random connections are
// generated, to find one that a policy affects.
const (
	trialsPerSettle = 24
	trialsPerEffect = 6
	trialsPerPod    = 6
	drawsPerTrial   = 4
)

// AfterSettle checks the policies with a random sample of connections from and to any Pod.
func (c *Checker) AfterSettle() { c.Try(trialsPerSettle, nil) }

// AtEffect must be called after the agent of node n has made the write e. If the write has changed the switch, AtEffect
// checks the policies with a sample of connections from and to the node's Pods.
func (c *Checker) AtEffect(n *sim.Node, e effects.Entry) {
	if c.inUse && (e.Class == effects.Switch || e.Class == effects.Ports) {
		c.Try(trialsPerEffect, func(s *sim.Source) bool { return s.Node == n })
	}
}

// AtPodStart checks the policies with a sample of connections from and to each Pod whose CNI ADD has just returned.
func (c *Checker) AtPodStart() {
	c.starting = slices.DeleteFunc(c.starting, func(pod string) bool {
		if c.world.PodRuns(pod) {
			c.Try(trialsPerPod, func(s *sim.Source) bool { return s.Pod == pod })
			return true
		}
		_, err := c.world.PodSource(pod)
		return err != nil
	})
}

// Try checks the policies with up to count random test connections. Each connection goes from or to a Pod for which
// podFilter returns true. A nil podFilter accepts every Pod. A dropped connection is sent again from the same port
// before it is judged, because its first packet may have left state behind.
func (c *Checker) Try(count int, podFilter func(*sim.Source) bool) {
	if !c.inUse || !c.world.CanPeek() {
		return
	}
	var all, subjects []*sim.Source
	for _, src := range c.cluster.Running() {
		if c.world.PodRuns(src.Pod) {
			all = append(all, src)
			if podFilter == nil || podFilter(src) {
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
				// External hosts have no route to Pods.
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
				c.Denied(&o, c.DirectPath(f))
			}
		}
	})
}

// DirectPath returns the path of the flow f if the flow goes from a Pod or a node directly to a Pod's address.
// Otherwise it returns nil.
func (c *Checker) DirectPath(f sim.Flow) *netpol.Path {
	if f.From.Node == nil || c.cluster.PodAt(f.To) == "" {
		return nil
	}
	way := PathOf(f)
	return &way
}

// drawFlow generates a random connection from or to the given Pod. The other end is a node, an external host, or one of
// runningPods. If the chosen pair cannot connect, the result has no valid destination address.
func (c *Checker) drawFlow(pod *sim.Source, runningPods []*sim.Source) sim.Flow {
	other := runningPods[c.trials.Draw(len(runningPods))]
	nodes := c.world.Nodes()
	hosts := c.world.Externals()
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
	// The agent's health port is listed once for each address, so it would crowd out the ports of the servers.
	isAgents := func(port string) bool { return strings.HasPrefix(port, "tcp 10256 on ") }
	ports := slices.DeleteFunc(to.NS.Listening(), isAgents)
	if len(ports) == 0 || c.trials.Draw(8) == 0 {
		return f
	}
	var proto string
	_, _ = fmt.Sscanf(ports[c.trials.Draw(len(ports))], "%s %d", &proto, &f.Port)
	f.Proto = map[string]uint8{"tcp": packet.ProtoTCP, "udp": packet.ProtoUDP, "sctp": packet.ProtoSCTP}[proto]
	if c.trials.Draw(8) == 0 {
		f.Port++ // the port need not be open: a rejection shows that the connection arrived
	}
	return f
}

// isWorthTrying reports whether a network policy may affect the flow f. It considers the policies that the agents have
// now, and those that they had before a recent restart. It also returns true for a small random share of the other
// flows.
func (c *Checker) isWorthTrying(f sim.Flow) bool {
	x := connectionOf(f.From.AddrTo(f.To), netip.AddrPortFrom(f.To, f.Port), f.Proto)
	x.From.Pod, x.To.Pod = f.From.Pod, c.cluster.PodAt(f.To)
	for i, n := range []*sim.Node{f.From.Node, c.cluster.NodeOfPodAt(f.To)} {
		if n == nil {
			continue
		}
		d := []netpol.Direction{netpol.Egress, netpol.Ingress}[i]
		for _, l := range c.statesOf(n).lives {
			if v := l.state(n.Name()).Judge(d, x); !v.AllowedByDefault || v.NeedsPeers {
				return true
			}
		}
	}
	return c.trials.Draw(2*drawsPerTrial) == 0
}

// maybeByService returns the flow f, possibly redirected from its destination Pod to a ClusterIP or NodePort of a
// Service that selects the Pod. It tries to redirect every flow from an external host, and a random third of the flows
// from Pods and nodes.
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
