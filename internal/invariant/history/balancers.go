package history

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// An external host of a scenario may have the address of a Service's load balancer, or an external IP. It then plays
// the load balancer. The nodes serve that address themselves: what they send to it reaches an endpoint, not the host,
// and so do their answers to the host.

// IsBalancer reports whether an external host has an address that some node serves for a Service. It counts also if the
// address has been a Service's since all nodes were last quiet, as switches may not have followed the change yet.
func (c *Cluster) IsBalancer(x *sim.External) bool { return c.balancers[x.Name()] || c.isBalancerNow(x) }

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

// AfterSettle notes which addresses load balancers and machines have now.
func (c *Cluster) AfterSettle() {
	c.recordBalancers()
	c.recordMachineNetworks()
}

// ObjectChanged notes a change in the API.
func (c *Cluster) ObjectChanged(e kube.Event) {
	if svc, is := e.Object.(*corev1.Service); is {
		c.recordBalancer(svc)
	}
}

// recordBalancers notes which external hosts are load balancers by what the API says.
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

// recordMachineNetworks tells the reference model where machines have addresses.
func (c *Cluster) recordMachineNetworks() {
	c.Options.Machines = nil
	for _, n := range c.World.Nodes() {
		for _, p := range n.Netns().Link(sim.Uplink).Addresses() {
			if !invariant.InPrefixes(c.Options.Machines, p.Addr()) {
				c.Options.Machines = append(c.Options.Machines, p.Masked())
			}
		}
	}
}
