package explain

import (
	"fmt"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/config"
	"towtank/scenarios/judge/failure"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/underlay"
)

func (c *Cluster) enforces() bool {
	return c.NetworkPolicy == "" || c.NetworkPolicy == config.PolicyEnforce
}

// explainPolicyDrop explains a connection that network policies dropped, usually by naming the policy that denies it.
// If the policies in the API allow the connection, it gives one of two other causes: the namespace's policies may
// exceed their size limit, or the node has not caught up with the API.
func (c *Cluster) explainPolicyDrop(x Connection, d netpol.Drop) failure.Reason {
	s := netpol.Read(c.Objects).WithNames(c.Names)
	seen := s.Connection(d)
	r := s.Denial(d.Direction, seen)
	if r == nil && s.MayExceedBudget(d.Direction, seen) {
		return failure.OverBudget.Of(d.Direction).Textf(
			"%s, although a rule allows it: the NetworkPolicies of the Pod's namespace may be over "+
				"their budget. The Event OverBudget confirms that", d)
	}
	if r == nil {
		return failure.StalePolicies.Of(d.Direction).Textf("%s, and those in the API do not: the node lags behind", d)
	}
	why := r.Text
	if d.Direction == netpol.Ingress && d.From != x.Addr && x.Addr.IsValid() {
		why += fmt.Sprintf(". On its way to %s the source %s became %s", d.Node, x.Addr, d.From)
	}
	seen.Port = x.To.Port()
	if seen.Port != d.To.Port() && !s.Judge(d.Direction, seen).Deny {
		why += fmt.Sprintf(". Policies see the Pod's port %d, not the Service's %d", d.To.Port(), x.To.Port())
	}
	return failure.Denied.Of(r.Direction, r.Basis, d.To.Port()).Textf("%s", why)
}

// clientPath converts a connection to the netpol.Path that policy evaluation needs. It fills in the client, and the
// node at which the connection enters the cluster. The caller must add the endpoint that receives the connection.
func (c *Cluster) clientPath(s *netpol.State, x Connection) netpol.Path {
	w := netpol.Path{Client: netpol.End{Addr: x.Addr}, Dialled: x.To, Proto: x.Proto, Entry: x.Node, NoSNAT: c.NoSNAT}
	if pod := s.Pods[x.From]; pod != nil {
		w.ClientNode = pod.Spec.NodeName
		if !pod.Spec.HostNetwork {
			w.Client.Pod = x.From
		}
	}
	for _, n := range list[corev1.Node](c.Objects, kube.KindNode) {
		for _, a := range underlay.Addresses(n) {
			if equalsIP(a.Address, x.Addr) {
				w.ClientNode = n.Name
			}
			if equalsIP(a.Address, x.To.Addr()) {
				w.Entry = n.Name
			}
		}
	}
	return w
}

// explainPossibleDenial explains a dropped connection whose trace names no policy. It evaluates the policies for each
// endpoint that the connection could reach, and returns the reason for the first possible denial. It returns no reason
// if no policy could deny the connection.
func (c *Cluster) explainPossibleDenial(x Connection) failure.Reason {
	s, paths := c.endpointPaths(x)
	for _, w := range paths {
		if r := s.Denials(w); r != nil {
			return failure.Denied.Of(r.Direction, r.Basis).Textf("%s", r.Text)
		}
	}
	return failure.Reason{}
}

// Denial is the result of evaluating network policies for a connection. It counts the endpoints that the connection
// could reach, and how many of them the policies deny.
type Denial struct {
	// Endpoints is the number of possible endpoints, or 0 if no policy is enforced.
	Endpoints int
	// Sure counts the endpoints that policies always deny. Maybe also includes the endpoints whose denial depends on
	// the packet's path.
	Sure, Maybe int
}

// Denial evaluates the network policies in the API for every endpoint that the connection could reach, and counts the
// denials. The caller supplies resolvedNames, which must return the domain names for which a client has received a
// server's address from DNS.
func (c Cluster) Denial(x Connection, resolvedNames func(client, server netip.Addr) netpol.Names) Denial {
	c.Names = resolvedNames
	s, paths := c.endpointPaths(x)
	d := Denial{Endpoints: len(paths)}
	for _, w := range paths {
		if s.Forbids(w) != nil {
			d.Sure++
		}
		if s.Denials(w) != nil {
			d.Maybe++
		}
	}
	return d
}

// endpointPaths reads the network policies from the API. It returns them, together with one path for each endpoint that
// the connection could reach. Both results are nil if no policy is enforced.
func (c *Cluster) endpointPaths(x Connection) (s *netpol.State, ways []netpol.Path) {
	s = netpol.Read(c.Objects).WithNames(c.Names)
	if s == nil || !c.enforces() {
		return nil, nil
	}
	w := c.clientPath(s, x)
	endpoints := []netip.AddrPort{x.To}
	if svc, port := c.serviceAt(x); port != nil {
		endpoints = c.endpoints(svc, port, x.To.Addr().Is6())
		w.KeepsClientIP = svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	}
	for _, at := range endpoints {
		ways = append(ways, s.To(w, at))
	}
	return s, ways
}

// endpoints returns the ready endpoints of a Service port in one IP family: IPv6 if v6 is true, and otherwise IPv4.
func (c *Cluster) endpoints(svc *corev1.Service, port *corev1.ServicePort, v6 bool) (out []netip.AddrPort) {
	for _, s := range list[discoveryv1.EndpointSlice](c.Objects, kube.KindEndpointSlice) {
		for _, p := range s.Ports {
			if s.Namespace != svc.Namespace || s.Labels[discoveryv1.LabelServiceName] != svc.Name ||
				deref(p.Name) != port.Name {
				continue
			}
			for _, e := range s.Endpoints {
				ready := e.Conditions.Ready == nil || *e.Conditions.Ready
				if ip, err := netip.ParseAddr(e.Addresses[0]); err == nil && ip.Is6() == v6 && ready {
					out = append(out, netip.AddrPortFrom(ip, uint16(deref(p.Port))))
				}
			}
		}
	}
	return out
}

// explainPermitted explains a connection that was answered although it was expected to be dropped. It names the policy
// rules that allow the connection, or the rule that should have denied it. It returns no reason if it finds no such
// rule.
func (c *Cluster) explainPermitted(x Connection) failure.Reason {
	s := netpol.Read(c.Objects).WithNames(c.Names)
	if s == nil || !x.At.IsValid() {
		return failure.Reason{}
	}
	w := s.To(c.clientPath(s, x), x.At)
	w.KeepsClientIP = x.Seen == x.Addr
	if r := s.Forbids(w); r != nil && !c.enforces() {
		return failure.NotEnforced.Of(r.Basis).Textf("networkPolicy is %s, or else: %s", c.NetworkPolicy, r.Text)
	} else if r != nil {
		return failure.WronglyAllowed.Of(r.Basis).Textf("it should not have passed: %s", r.Text)
	}
	var why, basis []string
	if r := s.Permit(netpol.Egress, w.Egress()); r != nil && r.Text != "" && w.Client.Addr != w.Server.Addr {
		why = append(why, r.Text)
		basis = append(basis, r.Basis...)
	}
	for _, seen := range w.Ingress(s.Nodes) {
		if r := s.Permit(netpol.Ingress, seen); r != nil && r.Text != "" {
			why = append(why, r.Text)
			basis = append(basis, r.Basis...)
			break
		}
	}
	return failure.Allowed.Of(basis).Textf("%s", strings.Join(why, "; and "))
}
