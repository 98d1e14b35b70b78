package podexec

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/config"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

const serviceDomain = ".svc.cluster.local"

// resolve returns the address of host as cluster DNS would, using the Pod's search list. An IP address and "localhost"
// need no lookup. Any other name resolves only if the Pod can reach DNS, which network policies often prevent; see
// reachesDNS.
func (p *process) resolve(host string) (netip.Addr, error) {
	if host == "localhost" {
		host = "127.0.0.1"
	}
	if a, err := netip.ParseAddr(host); err == nil {
		return a, nil
	}
	if p.reachesDNS() {
		if _, a, found := p.search(host); found {
			return a, nil
		}
	}
	return netip.Addr{}, errNoSuchHost
}

// matchesDomainRule reports whether the host name matches the domainNames of an enforced network policy rule for this
// Pod. It returns false for a name that does not resolve, or that resolves to a ClusterIP.
//
// This package cannot simulate such a rule. The agent on a node learns a name's addresses from DNS replies, but this
// package resolves names without sending any.
func (p *process) matchesDomainRule(host string) bool {
	policies := netpol.Read(p.w.Kube)
	name, a, found := p.search(host)
	if policies == nil || !found || p.w.Options().NetworkPolicy != config.PolicyEnforce ||
		slices.ContainsFunc(p.w.Options().ServiceCIDRs, func(n netip.Prefix) bool { return n.Contains(a) }) {
		return false
	}
	return slices.ContainsFunc(policies.Domains(netpol.End{Pod: p.namespace + "/" + p.name}),
		func(entry string) bool { return netpol.DomainMatches(entry, name) })
}

// reachesDNS reports whether the Pod can reach the Service kube-dns. If there is no such Service, it reports whether
// the policies would allow a query to a typical CoreDNS.
func (p *process) reachesDNS() bool {
	dns, found := p.lookUp("kube-dns.kube-system" + serviceDomain)
	if !found {
		o, err := p.w.Kube.Get(kube.KindPod, p.namespace, p.name)
		policies := netpol.Read(p.w.Kube)
		return err != nil || policies == nil || p.w.Options().NetworkPolicy != config.PolicyEnforce ||
			policies.WithoutDNS()(o.(*corev1.Pod)) == nil
	}
	r, err := p.w.Probe(sim.Flow{From: p.from, To: dns, Port: 53, Proto: packet.ProtoUDP})
	return err == nil && r.Verdict == sim.OK
}

// search looks up host with each suffix of the Pod's DNS search list, and then among the simulated external hosts. It
// returns the name that matched and its address.
func (p *process) search(host string) (name string, a netip.Addr, found bool) {
	host = strings.ToLower(host)
	for _, search := range []string{"." + p.namespace + serviceDomain, serviceDomain, ".cluster.local", ""} {
		name = strings.TrimSuffix(host+search, ".")
		a, found = p.lookUp(name)
		if found {
			return name, a, true
		}
	}
	if x := p.w.External(host); x != nil && host != "api" {
		return host, x.Addr(!p.from.Addr(false).IsValid()), true
	}
	return "", netip.Addr{}, false
}

// lookUp resolves a name of the form [HOSTNAME.]SERVICE.NAMESPACE.svc.cluster.local to the Service's ClusterIP. For a
// headless Service or a HOSTNAME, it returns the address of the first matching ready endpoint.
func (p *process) lookUp(name string) (netip.Addr, bool) {
	name, inCluster := strings.CutSuffix(name, serviceDomain)
	labels := strings.Split(name, ".")
	if !inCluster || len(labels) < 2 || len(labels) > 3 {
		return netip.Addr{}, false
	}
	hostname := strings.Join(labels[:len(labels)-2], "")
	service := labels[len(labels)-2]
	namespace := labels[len(labels)-1]
	o, err := p.w.Kube.Get(kube.KindService, namespace, service)
	if err != nil {
		return netip.Addr{}, false
	}
	if a, err := netip.ParseAddr(o.(*corev1.Service).Spec.ClusterIP); err == nil && hostname == "" {
		return a, true
	}
	for _, o := range p.w.Kube.List(kube.KindEndpointSlice) {
		s := o.(*discoveryv1.EndpointSlice)
		i := slices.IndexFunc(s.Endpoints, func(e discoveryv1.Endpoint) bool {
			return ptr.Deref(e.Conditions.Ready, true) && (hostname == "" || hostname == ptr.Deref(e.Hostname, ""))
		})
		if i >= 0 && s.Namespace == namespace && s.Labels[discoveryv1.LabelServiceName] == service {
			a, err := netip.ParseAddr(s.Endpoints[i].Addresses[0])
			return a, err == nil
		}
	}
	return netip.Addr{}, false
}
