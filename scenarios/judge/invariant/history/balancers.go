package history

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/underlay"
)

// An external host in a scenario may have a Service's load-balancer IP or external IP, and then acts as the load
// balancer. The nodes serve that address themselves, so their packets to it reach an endpoint instead of the host. This
// includes their replies to the host.

// IsBalancer reports whether the address of the external host x is also an external IP or load-balancer IP of a
// Service. The nodes may intercept packets to such an address.
//
// The result stays true after the Service has given up the address, because switches may still have flows for it. That
// lasts until the cluster settles while no node has a fault or is partitioned.
func (c *Cluster) IsBalancer(x *sim.External) bool {
	return c.balancers[x.Name()] || c.isBalancerNow(x)
}

func (c *Cluster) isBalancerNow(x *sim.External) bool {
	for _, n := range c.World.Nodes() {
		v := c.View(n)
		for _, v6 := range []bool{false, true} {
			if a := x.Addr(v6); a.IsValid() && v.Serves(a) {
				return true
			}
		}
	}
	return false
}

// AfterSettle records which external hosts are load balancers, and which networks the nodes are attached to.
func (c *Cluster) AfterSettle() {
	c.recordBalancers()
	c.recordMachineNetworks()
}

// ObjectChanged must be called for each change in the API server. It records the external hosts that have an address of
// a changed Service.
func (c *Cluster) ObjectChanged(e kube.Event) {
	if svc, is := e.Object.(*corev1.Service); is {
		c.recordBalancer(svc)
	}
}

// recordBalancers records, for IsBalancer, each external host whose address is an external IP or load-balancer IP of a
// Service in the API server. It ignores load-balancer IPs with the ipMode Proxy. If no node has a fault or is
// partitioned, it first forgets the hosts that it recorded earlier.
func (c *Cluster) recordBalancers() {
	if !slices.ContainsFunc(c.World.Nodes(), func(n *sim.Node) bool { return n.Unquiet() != "" }) {
		clear(c.balancers)
	}
	if len(c.World.Externals()) == 0 {
		return
	}
	for _, o := range c.World.Kube.List(kube.KindService) {
		c.recordBalancer(o.(*corev1.Service))
	}
}

func (c *Cluster) recordBalancer(svc *corev1.Service) {
	note := func(text string) {
		if ip, err := netip.ParseAddr(text); err == nil {
			if x := c.ExternalAt(ip); x != nil {
				c.balancers[x.Name()] = true
			}
		}
	}
	for _, ip := range svc.Spec.ExternalIPs {
		note(ip)
	}
	for _, in := range svc.Status.LoadBalancer.Ingress {
		if in.IPMode == nil || *in.IPMode != corev1.LoadBalancerIPModeProxy {
			note(in.IP)
		}
	}
}

// recordMachineNetworks stores the subnets of the nodes' cards in the options of the reference model.
func (c *Cluster) recordMachineNetworks() {
	c.Options.Machines = nil
	if c.World.Options().TransportInterface != "" {
		c.Options.Machines = []netip.Prefix{underlay.Management4, underlay.Management6}
	}
	for _, nw := range c.World.SeparateNetworks() {
		if len(nw.Nodes) > 0 {
			c.Options.Machines = append(c.Options.Machines, nw.CIDR)
		}
	}
	for _, n := range c.World.Nodes() {
		for _, p := range n.Netns().Link(sim.Uplink).Addresses() {
			if !invariant.InPrefixes(c.Options.Machines, p.Addr()) {
				c.Options.Machines = append(c.Options.Machines, p.Masked())
			}
		}
	}
}
