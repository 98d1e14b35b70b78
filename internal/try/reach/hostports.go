package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/plugin/portmap"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// hostPorts returns the ports at which a running Pod is reached on its node.
func (c *cluster) hostPorts(p *pod) (out []corev1.ContainerPort) {
	if len(p.addresses) == 0 || c.unknown[p.node] != "" || !c.world.Node(p.node).Up() {
		return nil
	}
	if p.Spec.HostNetwork {
		for _, q := range c.listeners(p) {
			out = append(out, corev1.ContainerPort{HostPort: int32(q.First), ContainerPort: int32(q.First),
				Protocol: q.Protocol})
		}
		return out
	}
	return slices.DeleteFunc(portmap.Ports(p.Pod), func(q corev1.ContainerPort) bool {
		ip, _ := netip.ParseAddr(q.HostIP)
		return ip.IsLoopback()
	})
}

// mappedAt reports whether a host port is on an address of its node.
func mappedAt(q corev1.ContainerPort, of netip.Addr) bool {
	ip, err := netip.ParseAddr(q.HostIP)
	return err != nil || ip == of || ip.IsUnspecified() && ip.Is6() == of.Is6()
}

// atHostPorts dials from outside the host ports that lead to the port of a line.
func (c *cluster) atHostPorts(l *line, pods []*pod) {
	o := &outcome{}
	for _, p := range pods {
		for _, q := range c.hostPorts(p) {
			if c.outside == nil || !l.port.Has(uint16(q.ContainerPort), q.Protocol) {
				continue
			}
			door, n := fmt.Sprintf("host port %d/%s", q.HostPort, q.Protocol), c.world.Node(p.node)
			l.doors = union(l.doors, door)
			before := o.tried
			for _, ip := range p.addresses {
				if to := n.Transport(ip.Is6()); mappedAt(q, to) {
					c.dialHostPort(o, p, q, door, to)
				}
			}
			if o.tried == before {
				o.add(because(Unknown, "%s of %s is on %s (hostIP), which its node does not have here: not tested",
					door, p.of.id, q.HostIP), lang.Probe{}, "")
			}
		}
	}
	l.add(c.anybody, o)
}

func (c *cluster) dialHostPort(o *outcome, p *pod, q corev1.ContainerPort, door string, to netip.Addr) {
	x := c.outsiders(c.asked.networks[p.of.name])[0]
	f, from, ok := x.flow(c, to)
	if !ok {
		return
	}
	n := c.world.Node(p.node)
	probe := lang.Probe{From: from,
		To: podTarget(lang.Address{Kind: lang.AddrNode, Node: ref(n)}, uint16(q.HostPort), q.Protocol)}
	if to.Is6() && n.Transport(false).IsValid() {
		probe.Flow.Family = "v6"
	}
	f.Port, f.Proto = probe.To.Port, kube.ProtocolNumber(q.Protocol)
	for _, b := range c.dial(f) {
		var why *cause
		switch {
		case b.Verdict != sim.OK:
			why = cmp.Or(c.stopped(f, b), c.byTrace(door+" of "+p.of.id, probe, b.Verdict))
		case p.Spec.HostNetwork && c.pods[b.Backend] != nil && c.pods[b.Backend].Spec.HostNetwork:
		case b.Backend != p.name:
			why = because(Unreached, "%s of node %s leads to %s, not to %s: change the hostPort of %s", door, p.node,
				b.Backend, p.name, p.of.id)
			why.key, why.subject = door+" of "+p.of.id+" is taken", p.name
		}
		c.record(o, attempt{flow: f, Branch: b, to: c.arrival(b, q.Protocol), source: x.source(to), probe: probe,
			why: why})
	}
}
