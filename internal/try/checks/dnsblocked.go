package checks

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/services/serviceproxy"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/sim/netpol"
)

var dnsBlocked = &Check{
	ID:     "dns-blocked",
	Level:  finding.Warning,
	Doc:    "Policies keep a workload from the cluster's DNS, or from all name servers of its own dnsConfig.",
	Remedy: "Allow port 53, UDP and TCP, of the Pods with k8s-app=kube-dns in namespace kube-system.",
	Run: func(p *Pass) {
		reportComputedDNS(p)
		if p.Policies == nil {
			return
		}
		withoutDNS := p.Policies.WithoutDNS()
		for _, w := range p.Tested() {
			if w.Clients[0].IsComputed(policy.Egress) {
				continue
			}
			if servers, own := p.OwnResolver(w); own {
				if block := nameServerBlock(p, w.Clients[0], servers); block != nil {
					p.Report(w.ID, "", "", "DNS is cut off for %s, which uses the name server %s: %s", w.ID, servers[0],
						block.Text)
				}
			} else if block := dnsClusterIPBlock(p, w.Clients[0]); block != nil {
				p.ReportFor(w, append(block.Policies, "")[0], "DNS is cut off for ",
					": "+block.Text+". kube-proxy serves the DNS Service, so egress rules see its ClusterIP. Allow "+
						"that address, and add the Service with its clusterIP to the input")
			} else if block := withoutDNS(w.Clients[0].Pod); block != nil {
				p.ReportFor(w, append(block.Policies, "")[0], "DNS is cut off for ",
					": "+block.Text+". Allow port 53, "+
						"UDP and TCP, of the Pods with k8s-app=kube-dns in namespace kube-system")
			}
		}
	},
}

// usualDNSAddress stands for the ClusterIP of a DNS Service that the input lacks.
const usualDNSAddress = "10.96.0.10"

// dnsClusterIPBlock returns the reason why egress policies keep the given Pod from the ClusterIP of the DNS Service. It
// returns nil if they do not, or if the agents serve that Service, so that policies see its endpoints.
func dnsClusterIPBlock(p *Pass, from *model.Pod) (block *netpol.Block) {
	svc := &corev1.Service{Spec: corev1.ServiceSpec{ClusterIPs: []string{usualDNSAddress}}}
	if given := p.ServiceAt[model.DNSService]; given != nil {
		svc = given.Service
	}
	if from.View == nil || serviceproxy.Decide(p.AgentConfig, svc).Proxy != serviceproxy.KubeProxy {
		return nil
	}
	for _, server := range model.Addresses(svc.Spec.ClusterIPs) {
		i := slices.IndexFunc(from.Addresses, func(a netip.Addr) bool { return a.Is6() == server.Is6() })
		if i < 0 {
			continue
		}
		query := netpol.Connection{From: netpol.End{Addr: from.Addresses[i], Pod: from.Key},
			To: netpol.End{Addr: server}, Proto: corev1.ProtocolUDP, Port: 53}
		block = p.Policies.Block(netpol.Egress, query)
		if block == nil {
			return nil
		}
	}
	return block
}

// nameServerBlock checks whether egress policies keep the given Pod from all the given name servers. If so, it returns
// the reason for the last server. It returns nil if any server may be reachable.
func nameServerBlock(p *Pass, from *model.Pod, servers []netip.Addr) (block *netpol.Block) {
	for _, server := range servers {
		if from.View == nil || server.IsLoopback() || p.IsServiceAddress(server) {
			return nil
		}
		query := netpol.Connection{From: netpol.End{Addr: from.Addresses[0], Pod: from.Key},
			To: p.Policies.EndAt(server), Proto: corev1.ProtocolUDP, Port: 53}
		block = p.Policies.Block(netpol.Egress, query)
		if block == nil {
			return nil
		}
	}
	return block
}

// reportComputedDNS reports the workloads whose DNS queries are blocked and to which an egress policy of Cilium or
// Calico applies. It uses the connection results in p.Facts, because package netpol does not support those policies.
func reportComputedDNS(p *Pass) {
	for _, l := range p.Lines {
		if !l.Workload.IsDNS() || l.Port != model.DNSPorts[0] {
			continue
		}
		for _, w := range p.Tested() {
			_, own := p.OwnResolver(w)
			if o := l.Of(w.Client); !own && w.Clients[0].IsComputed(policy.Egress) && o.Verdict() == facts.Blocked {
				why := o.Why(w.Client)[0]
				p.ReportFor(w, cmp.Or(why.Policies...), "DNS is cut off for ", ": "+why.Text())
			}
		}
	}
}
