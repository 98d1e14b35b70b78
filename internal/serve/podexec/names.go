package podexec

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

const domain = ".svc.cluster.local"

// resolve looks a name up as the cluster's DNS would, with a Pod's search list. The Pod has to reach the Service
// kube-dns: policies often cut that off. Without that Service, the policies must allow a query to a usual CoreDNS.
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
	return netip.Addr{}, errName
}

// hasRuleFor reports whether the answer for a host could allow the Pod its address. Names resolve here without packets,
// so the agent never sees that answer.
func (p *process) hasRuleFor(host string) bool {
	policies := netpol.Read(p.w.Kube)
	name, a, found := p.search(host)
	if policies == nil || !found || p.w.Options().NetworkPolicy != config.PolicyEnforce ||
		slices.ContainsFunc(p.w.Options().ServiceCIDRs, func(n netip.Prefix) bool { return n.Contains(a) }) {
		return false
	}
	return slices.ContainsFunc(policies.Domains(netpol.End{Pod: p.namespace + "/" + p.name}),
		func(entry string) bool { return netpol.DomainMatches(entry, name) })
}

func (p *process) reachesDNS() bool {
	dns, found := p.lookUp("kube-dns.kube-system" + domain)
	if !found {
		o, err := p.w.Kube.Get(kube.KindPod, p.namespace, p.name)
		policies := netpol.Read(p.w.Kube)
		return err != nil || policies == nil || p.w.Options().NetworkPolicy != config.PolicyEnforce ||
			policies.WithoutDNS()(o.(*corev1.Pod)) == nil
	}
	r, err := p.w.Probe(sim.Flow{From: p.from, To: dns, Port: 53, Proto: packet.ProtoUDP})
	return err == nil && r.Verdict == sim.OK
}

// search returns the full name and the address of a host.
func (p *process) search(host string) (name string, a netip.Addr, found bool) {
	host = strings.ToLower(host)
	for _, search := range []string{"." + p.namespace + domain, domain, ".cluster.local", ""} {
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

// lookUp finds [HOSTNAME.]SERVICE.NAMESPACE.svc.cluster.local.
func (p *process) lookUp(name string) (netip.Addr, bool) {
	name, inCluster := strings.CutSuffix(name, domain)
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
