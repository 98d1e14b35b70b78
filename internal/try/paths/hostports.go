package paths

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/pods/portmap"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// hostPorts returns the ports at which the running Pod p can be reached on the address of its node.
func (c *Dialler) hostPorts(p *model.Pod) (out []corev1.ContainerPort) {
	if len(p.Addresses) == 0 || c.Cluster.Unknown[p.Node] != "" || !c.World.Node(p.Node).Up() {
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

// isMappedAt reports whether the container port q is exposed at the given node address, according to its hostIP. A port
// without a hostIP is exposed at every address.
func isMappedAt(q corev1.ContainerPort, nodeAddr netip.Addr) bool {
	ip, err := netip.ParseAddr(q.HostIP)
	return err != nil || ip == nodeAddr || (ip.IsUnspecified() && ip.Is6() == nodeAddr.Is6())
}

// dialHostPorts tests the connections from outside the cluster to the host ports of the given Pods, and adds the
// outcome to Line l. It tests only the host ports that map to the container port l.Port.
func (c *Dialler) dialHostPorts(l *facts.Line, pods []*model.Pod) {
	o := &facts.Outcome{}
	for _, p := range pods {
		for _, q := range c.hostPorts(p) {
			if c.Outside == nil || !l.Port.Has(uint16(q.ContainerPort), q.Protocol) {
				continue
			}
			exposure := fmt.Sprintf("host port %d/%s", q.HostPort, q.Protocol)
			n := c.World.Node(p.Node)
			l.Exposures = lists.Union(l.Exposures, exposure)
			before := o.Tried
			for _, ip := range p.Addresses {
				if to := n.Transport(ip.Is6()); isMappedAt(q, to) {
					c.dialHostPort(o, p, q, exposure, to)
				}
			}
			if o.Tried == before {
				o.Add(facts.Because(facts.Unknown,
					"%s of %s is on %s (hostIP), which its node does not have here: not tested",
					exposure, p.Of.ID, q.HostIP), lang.Probe{}, "")
			}
		}
	}
	l.Add(c.Facts.OutsideClient, o)
}

func (c *Dialler) dialHostPort(o *facts.Outcome, p *model.Pod, q corev1.ContainerPort, exposure string, to netip.Addr) {
	x := c.outsideClients(c.scope.networks[p.Of.Name])[0]
	f, from, ok := x.flow(c, to)
	if !ok {
		return
	}
	n := c.World.Node(p.Node)
	probe := lang.Probe{From: from,
		To: podTarget(lang.Address{Kind: lang.AddrNode, Node: Ref(n)}, uint16(q.HostPort), q.Protocol)}
	if to.Is6() && n.Transport(false).IsValid() {
		probe.Flow.Family = "v6"
	}
	f.Port, f.Proto = probe.To.Port, kube.ProtocolNumber(q.Protocol)
	for _, b := range c.dial(f) {
		var why *facts.Cause
		switch {
		case b.Verdict != sim.OK:
			why = cmp.Or(c.dropCause(f, b), c.tracedCause(exposure+" of "+p.Of.ID, probe, b))
		case p.Spec.HostNetwork && c.Cluster.Pods[b.Backend] != nil && c.Cluster.Pods[b.Backend].Spec.HostNetwork:
		case b.Backend != p.Key:
			why = facts.Because(facts.Unreached, "%s of node %s leads to %s, not to %s: change the hostPort of %s",
				exposure, p.Node,
				b.Backend, p.Key, p.Of.ID)
			why.Key, why.Subject = exposure+" of "+p.Of.ID+" is taken", p.Key
		}
		c.Record(o, attempt{flow: f, Branch: b, to: c.arrival(b, q.Protocol), source: x.source(to), probe: probe,
			cause: why})
	}
}
