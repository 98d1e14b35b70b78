package check

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// An external host of a scenario may have the address of a Service's load balancer, or an external IP. It then plays
// the load balancer. The nodes serve that address themselves: what they send to it reaches an endpoint, not the host,
// and so do their answers to the host. Everybody else reaches the host or a node, as the network has it. So the
// invariants say nothing of connections with such a host at the other end.

// isBalancer reports whether an external host has an address that some node serves for a Service. It counts also if the
// address has been a Service's since all nodes were last quiet, as switches may not have followed the change yet.
func (c *Checker) isBalancer(x *sim.External) bool { return c.balancers[x.Name()] || c.balancesNow(x) }

func (c *Checker) balancesNow(x *sim.External) bool {
	for _, n := range c.w.Nodes() {
		v := c.view(n)
		for _, v6 := range []bool{false, true} {
			if a := x.Addr(v6); a.IsValid() && v.Serves(a) {
				return true
			}
		}
	}
	return false
}

// noteBalancers notes which external hosts are load balancers by what the API says.
func (c *Checker) noteBalancers() {
	if !slices.ContainsFunc(c.w.Nodes(), func(n *sim.Node) bool { return n.Unquiet() != "" }) {
		clear(c.balancers)
	}
	if len(c.w.Externals()) == 0 {
		return
	}
	for _, o := range c.w.Kube.List(kube.KindService) {
		c.noteBalancer(o.(*corev1.Service))
	}
}

func (c *Checker) noteBalancer(svc *corev1.Service) {
	note := func(text string) {
		if ip, err := netip.ParseAddr(text); err == nil {
			if x := c.externalAt(ip); x != nil {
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

// noteMachines tells the reference model where machines have addresses.
func (c *Checker) noteMachines() {
	c.opts.Machines = nil
	for _, n := range c.w.Nodes() {
		for _, p := range n.Netns().Link(sim.Uplink).Addresses() {
			if !inCIDRs(c.opts.Machines, p.Addr()) {
				c.opts.Machines = append(c.opts.Machines, p.Masked())
			}
		}
	}
}

// meetsBalancer reports whether a connection has a load balancer at the other end: it dials, it is dialled from
// outside, or it may be the endpoint.
func (c *Checker) meetsBalancer(d *dial, a *reference.Answer) bool {
	is := func(at netip.Addr) bool {
		x := c.externalAt(at)
		return x != nil && c.isBalancer(x)
	}
	return d.src.Ext != nil && (c.isBalancer(d.src.Ext) || is(d.At.Addr())) ||
		slices.ContainsFunc(a.Backends, func(b netip.AddrPort) bool { return is(b.Addr()) })
}
