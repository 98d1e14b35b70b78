package pods

import (
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/datapath/ovsdb"
)

// antreaSandbox returns the sandbox for an OVS port that Antrea's agent created for a Pod's primary interface, or nil
// for any other port. The interface is treated as if an earlier CNI plugin had created it: it keeps its addresses and
// routes, and the runtime removes it with the Pod. Once the port has Towtank's external IDs, later restarts restore it
// like Towtank's own ports.
func (p *Pods) antreaSandbox(port *ovsdb.Port) *state.Sandbox {
	pod, ok := port.AntreaPod()
	if !ok || port.Role() == typeSandbox || !p.view.Links.Has(port.Name()) {
		return nil
	}
	s := &state.Sandbox{
		Attachment:   boundary.Attachment{ContainerID: pod.Container, Ifname: pod.Ifname},
		PodNamespace: pod.Namespace, PodName: pod.Name, HostIf: port.Name(), MAC: pod.MAC, Chained: true,
	}
	for _, ip := range pod.IPs {
		prefix := netip.PrefixFrom(ip, ip.BitLen())
		for _, net := range p.env.Cfg.PodCIDRs {
			if net.Contains(ip) {
				prefix = netip.PrefixFrom(ip, net.Bits())
			}
		}
		s.IPs = append(s.IPs, prefix)
	}
	if !s.First() {
		return nil
	}
	s.NextHops = p.gateways(s)
	return s
}
