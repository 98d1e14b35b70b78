package checks

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/plan/needs"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

var configuredBlocked = &Check{
	ID:     "configured-connection-blocked",
	Level:  finding.Warning,
	Doc:    "A container is configured to connect to a Service or to an outside host, and a policy blocks that.",
	Remedy: "Allow the connection, or remove the setting.",
	Run: func(p *Pass) {
		reportBlockedHosts(p)
		for _, n := range p.Needs {
			var blocking []string
			open := false
			for _, l := range n.Lines {
				if o := l.Of(n.From.Client); o.Verdict() == facts.Blocked {
					blocking = lists.Union(blocking, facts.Blockers(o.Why(n.From.Client))...)
				} else if n.To != nil {
					open = open || (o != nil && n.Port == 0) // any of its ports will do
				} else {
					open = open || l.DomainHeading() != ""
				}
			}
			if n.To != nil && len(n.Lines) > 0 && n.Lines[0].Of(n.From.Client).IsEmpty() {
				blocking = policiesBlockingAbsentPods(p, n.From.Clients[0], n.To)
				open = false
			}
			if open || len(blocking) == 0 {
				continue
			}
			by := "which is blocked by " + strings.Join(blocking, " and ")
			if n.To != nil && len(blocking) == 1 {
				by = "which " + blocking[0] + " blocks"
			}
			target := configuredTarget(n)
			p.Report(n.WorkloadID, n.Field, target, "%s is configured to dial %s (%s), %s",
				n.From.ID, target, n.Source, by)
		}
	},
}

// reportBlockedHosts adds a finding for each host outside the cluster that a workload is configured to connect to, if
// egress policies block the host's port at all possible addresses. It skips the hosts in p.Needs, because connections
// to their domain names were tested, and the caller checks those results.
func reportBlockedHosts(p *Pass) {
	if p.Plan == nil || len(p.Plan.Hosts) == 0 || len(p.Regions) == 0 {
		return
	}
	workloads := p.ByObject()
	inside := p.InsideAddresses()
	for _, n := range p.Plan.Hosts {
		w := workloads[n.WorkloadID]
		isDialled := func(other facts.Need) bool { return other.Need == n }
		if w == nil || w.Rank() > 0 || n.Port == 0 || slices.ContainsFunc(p.Needs, isDialled) {
			continue
		}
		from := w.Clients[0]
		isOpen := func(host policy.Endpoint) bool {
			ports := policy.Evaluate(policy.Egress, from.View, host).Possible
			return ports.Has(uint16(n.Port), corev1.ProtocolTCP) || ports.Has(uint16(n.Port), corev1.ProtocolUDP)
		}
		hosts := p.outsideEndpoints(n, inside)
		if len(hosts) == 0 || slices.ContainsFunc(hosts, isOpen) {
			continue
		}
		var blocking []string
		for _, q := range from.Policies(policy.Egress) {
			blocking = lists.Union(blocking, p.InputID(q.ID))
		}
		name := net.JoinHostPort(n.Host, fmt.Sprint(n.Port))
		p.Report(n.WorkloadID, n.Field, name, "%s is configured to dial %s (%s), which is blocked by %s",
			w.ID, name, n.Source, strings.Join(blocking, " and "))
	}
}

// outsideEndpoints returns the places at which a configured host may be: its IP address or, for a name, every outside
// network. It returns nil if the host may be part of the cluster, whose known addresses are in the list inside.
func (p *Pass) outsideEndpoints(n needs.Need, inside []netip.Prefix) (out []policy.Endpoint) {
	ip, err := netip.ParseAddr(n.Host)
	if err != nil {
		if p.IsOutsideName(n.Host) && p.Plan.ServedNames[n.Host] == "" {
			for _, r := range p.Regions {
				out = append(out, policy.Endpoint{Address: policy.Exactly(r.Addr)})
			}
		}
		return out
	}
	ip = ip.Unmap().WithZone("")
	isInside := slices.ContainsFunc(inside, func(network netip.Prefix) bool { return network.Contains(ip) })
	// Programs name the cluster's DNS by its ClusterIP, which the input rarely shows.
	mayBeClusterDNS := ip.IsPrivate() && n.Port == int(model.DNSPorts[0].First)
	if isInside || mayBeClusterDNS || !ip.IsGlobalUnicast() {
		return nil
	}
	return []policy.Endpoint{{Address: policy.Exactly(ip), MayBeNode: ip.IsPrivate()}}
}

// policiesBlockingAbsentPods returns the IDs of the ingress policies that would block connections from the Pod "from"
// to the Service svc, whose Pods are not in the manifests. It assumes that the missing Pods have the labels of the
// Service's selector, and possibly other labels. It returns nil if some policy may allow the connections.
func policiesBlockingAbsentPods(p *Pass, from *model.Pod, svc *facts.Service) (ids []string) {
	if from.View == nil || len(p.Plan.Foreign) > 0 || len(svc.Spec.Selector) == 0 {
		return nil
	}
	known, client := labels.Set(svc.Spec.Selector), p.Real(model.End{Addr: from.Addresses[0], Pod: from})
	isUnknownLabel := func(r labels.Requirement) bool { return !known.Has(r.Key()) }
	excludes := func(r labels.Requirement) bool { return !isUnknownLabel(r) && !r.Matches(known) }
	admits := func(r *policy.Rule) bool { return r.Action == policy.Allow && r.Matches(client) != policy.No }
	for _, q := range p.Enforced {
		requirements, _ := q.Subject.Pods.Requirements()
		inNamespace := q.Subject.InNamespace(svc.Namespace, p.Namespaces[svc.Namespace])
		isolates := q.Tier == policy.Namespaced && q.Restricts[policy.Ingress]
		switch {
		case !inNamespace, slices.ContainsFunc(requirements, excludes):
		case slices.ContainsFunc(q.Rules[policy.Ingress], admits):
			return nil
		case isolates && !slices.ContainsFunc(requirements, isUnknownLabel):
			ids = append(ids, q.ID)
		}
	}
	return ids
}
