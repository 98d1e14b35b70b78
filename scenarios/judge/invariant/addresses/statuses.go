package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim/kube"
)

// checkEgressStatuses checks that the status of each Egress names its addresses, and the node that holds them. It skips
// an Egress that has no address, or that has an address on several nodes.
func (s *snapshot) checkEgressStatuses() {
	for _, o := range invariant.List(s.cluster, kube.KindEgress) {
		s.judge.Record(statusRule, s.judgeEgressStatus(o.(*v1beta1.Egress)))
	}
}

func (s *snapshot) judgeEgressStatus(eg *v1beta1.Egress) invariant.Verdict {
	ips := s.view.AddressesOf(eg)
	switch {
	case len(ips) == 0:
		return invariant.PassBecause("no-address")
	case slices.ContainsFunc(ips, func(ip netip.Addr) bool { return len(s.holders[ip]) > 1 }):
		return invariant.NotJudged(invariant.NoExpectation)
	case s.view.IsSplit(eg):
		return invariant.Decide(s.wrongConditions(eg, ips))
	}
	return invariant.Decide(s.wrongStatus(eg, ips))
}

func (s *snapshot) wrongStatus(eg *v1beta1.Egress, ips []netip.Addr) *invariant.Failure {
	want := strings.Join(s.holders[ips[0]], "")
	var names []string
	for _, ip := range ips {
		names = append(names, ip.String())
		if !slices.Equal(s.holders[ip], s.holders[ips[0]]) {
			want = "" // they are not together: no node holds all
		}
	}
	got := []string{eg.Status.EgressIP}
	if len(ips) > 1 {
		got = eg.Status.EgressIPs
	}
	switch {
	case eg.Status.EgressNode != want:
		return invariant.Failf("", "the status of Egress %s names node %q; %s is on %q", eg.Name, eg.Status.EgressNode,
			strings.Join(names, " and "), want)
	case want != "" && !slices.Equal(got, names):
		return invariant.Failf("", "the status of Egress %s names address %q; it has %q", eg.Name, got, names)
	}
	return nil
}

// wrongConditions returns a failure if the status conditions of the Egress eg do not name the node that holds each
// address in ips. For an address that no node holds, no node may be named. The result is nil if all addresses are
// reported correctly. The function is meant for an Egress whose pools select no common node, so that each address is
// placed separately.
func (s *snapshot) wrongConditions(eg *v1beta1.Egress, ips []netip.Addr) *invariant.Failure {
	for _, ip := range ips {
		named := ""
		for _, c := range eg.Status.Conditions {
			if string(c.Type) == "Address/"+ip.String() && c.Status == corev1.ConditionTrue {
				named = c.Node
			}
		}
		if on := strings.Join(s.holders[ip], ""); named != on {
			return invariant.Failf("", "the status of Egress %s names node %q for %s, which is on %q", eg.Name, named,
				ip, on)
		}
	}
	return nil
}

func (s *snapshot) checkServiceStatuses() {
	for _, o := range invariant.List(s.cluster, kube.KindService) {
		s.judge.Record(statusRule, s.judgeServiceStatus(o.(*corev1.Service)))
	}
}

func (s *snapshot) judgeServiceStatus(svc *corev1.Service) invariant.Verdict {
	ip, _ := reference.BalancerOf(svc)
	if !ip.IsValid() {
		return invariant.PassBecause("no-address")
	}
	if len(s.holders[ip]) > 1 {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	var failure *invariant.Failure
	named, on := svc.Status.LoadBalancer.Ingress[0].Hostname, strings.Join(s.holders[ip], "")
	if named != on && named != "node-"+on { // hostname must not be an IP address, which a node name may be
		failure = invariant.Failf("", "the status of Service %s/%s names node %q; %s is on %q", svc.Namespace,
			svc.Name, named, ip, on)
	}
	return invariant.Decide(failure)
}

// checkGroups checks that every EgressGroup has exactly the Pods that its Egress selects.
func (s *snapshot) checkGroups() {
	c := s.cluster
	all := &reference.View{Pods: map[string]*corev1.Pod{}, Namespaces: map[string]*corev1.Namespace{}}
	for _, o := range invariant.List(c, kube.KindPod) {
		if pod := o.(*corev1.Pod); pod.Spec.NodeName != "" {
			all.Pods[pod.Namespace+"/"+pod.Name] = pod
		}
	}
	for _, o := range invariant.List(c, kube.KindNamespace) {
		ns := o.(*corev1.Namespace)
		all.Namespaces[ns.Name] = ns
	}
	for _, o := range invariant.List(c, kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		var want, got []string
		for _, key := range slices.Sorted(maps.Keys(all.Pods)) {
			if all.Picks(eg, key) {
				want = append(want, key)
			}
		}
		if g, _ := invariant.Get(c, kube.KindEgressGroup, "", eg.Name).(*v1beta1.EgressGroup); g != nil {
			for _, m := range g.GroupMembers {
				got = append(got, m.Pod.Namespace+"/"+m.Pod.Name)
			}
		}
		var failure *invariant.Failure
		slices.Sort(got)
		if !slices.Equal(got, want) {
			failure = invariant.Failf("", "Egress %s picks %v; its EgressGroup has %v", eg.Name, want, got)
			failure.Model = "reference.View.Picks"
		}
		s.judge.Record(groupRule, invariant.Decide(failure))
	}
}
