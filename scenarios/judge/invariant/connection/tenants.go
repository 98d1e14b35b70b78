package connection

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// This file checks invariant 12, the isolation of tenants. A connection from a Pod to a Pod, or to an address that was
// allocated to a Service, must have the result that the reference model computes without the objects of other
// namespaces. The API lets another namespace affect the result in only two cases: the address was allocated to Services
// of both namespaces, or an endpoint is the address of another Service.

// tenantTrials is the maximum number of test connections that one call of CheckTenants sends.
const tenantTrials = 4

// tenantTarget is the address and port of a Pod or a Service, with its namespace.
type tenantTarget struct {
	trials.Target
	namespace string
	pod       *sim.Source // nil for a Service
}

// CheckTenants checks that namespaces are isolated from each other (invariant 12). It sends a few test connections from
// Pods. Their results must not depend on objects outside the namespaces of the client and the destination. Where
// possible, every second connection goes to an address that a Service outside the destination's namespace lists as an
// external IP.
func (c *Checker) CheckTenants() {
	var active []string // the namespaces with Services or policies
	for _, o := range slices.Concat(invariant.List(c.cluster, kube.KindService),
		invariant.List(c.cluster, kube.KindNetworkPolicy)) {
		active = append(active, o.(metav1.Object).GetNamespace())
	}
	slices.Sort(active)
	active = slices.Compact(active)
	if len(active) == 0 {
		return
	}
	pods := slices.DeleteFunc(slices.Clone(c.cluster.Running()), func(p *sim.Source) bool {
		return !c.cluster.Intact(p) || !c.cluster.Settled(p.Node) || !c.cluster.Trusted(p.Node)
	})
	all, contested := c.tenantTargets(pods)
	if len(pods) == 0 || len(all) == 0 {
		return
	}
	var chosen []func(trials.Prober)
	for i := range tenantTrials {
		from, to := pods[c.trials.Draw(len(pods))], all[c.trials.Draw(len(all))]
		if i%2 == 0 && len(contested) > 0 {
			to = contested[c.trials.Draw(len(contested))]
		}
		own := slices.Compact([]string{namespaceOf(from.Pod), to.namespace})
		if slices.ContainsFunc(active, func(ns string) bool { return !slices.Contains(own, ns) }) {
			chosen = append(chosen, func(p trials.Prober) { c.tryTenant(p, from, to, own) })
		}
	}
	if len(chosen) == 0 {
		return
	}
	c.trials.Peek(tenantRule, func(p trials.Prober) {
		for _, trial := range chosen {
			trial(p)
		}
	})
}

func namespaceOf(key string) string {
	namespace, _, _ := strings.Cut(key, "/")
	return namespace
}

// tenantTargets lists the destinations for CheckTenants: one port of each of the given Pods, and the ports of all
// Services. It omits a destination if a Service in another namespace has been allocated the same address.
// contestedTargets is the subset whose address a Service in another namespace lists as an external IP.
func (c *Checker) tenantTargets(pods []*sim.Source) (all, contestedTargets []tenantTarget) {
	givenTo := map[netip.Addr][]string{}
	wantedBy := map[netip.Addr][]string{}
	for _, o := range invariant.List(c.cluster, kube.KindService) {
		svc := o.(*corev1.Service)
		given := slices.Clone(svc.Spec.ClusterIPs)
		for _, in := range svc.Status.LoadBalancer.Ingress {
			given = append(given, in.IP)
		}
		for _, a := range invariant.ParseAddresses(given) {
			givenTo[a] = append(givenTo[a], svc.Namespace)
			for _, p := range svc.Spec.Ports {
				t := trials.Target{At: netip.AddrPortFrom(a, uint16(p.Port)), Proto: kube.ProtocolNumber(p.Protocol)}
				all = append(all, tenantTarget{Target: t, namespace: svc.Namespace})
			}
		}
		for _, a := range invariant.ParseAddresses(svc.Spec.ExternalIPs) {
			wantedBy[a] = append(wantedBy[a], svc.Namespace)
		}
	}
	for _, pod := range pods {
		for _, a := range []netip.Addr{pod.Addr(false), pod.Addr(true)} {
			if !a.IsValid() || c.cluster.PodNetwork(a) == nil {
				continue
			}
			// The port need not be open: a rejection by the Pod shows that the connection arrived.
			t := trials.Target{At: netip.AddrPortFrom(a, trials.Unserved), Proto: packet.ProtoTCP}
			if port := listenedPort(pod); port != 0 {
				t.At = netip.AddrPortFrom(a, port)
			}
			all = append(all, tenantTarget{Target: t, namespace: namespaceOf(pod.Pod), pod: pod})
		}
	}
	hasOther := func(namespaces []string, x tenantTarget) bool {
		return slices.ContainsFunc(namespaces, func(ns string) bool { return ns != x.namespace })
	}
	all = slices.DeleteFunc(all, func(x tenantTarget) bool { return hasOther(givenTo[x.At.Addr()], x) })
	for _, x := range all {
		if hasOther(wantedBy[x.At.Addr()], x) {
			contestedTargets = append(contestedTargets, x)
		}
	}
	return all, contestedTargets
}

// listenedPort returns the first TCP containerPort in the spec of pod, or 0.
func listenedPort(pod *sim.Source) uint16 {
	for _, container := range pod.Node.Told().Pods[pod.Pod].Spec.Containers {
		for _, p := range container.Ports {
			if p.Protocol == corev1.ProtocolTCP {
				return uint16(p.ContainerPort)
			}
		}
	}
	return 0
}

func (c *Checker) tryTenant(prober trials.Prober, from *sim.Source, to tenantTarget, namespaces []string) {
	c.judge.Record(tenantRule, c.judgeTenant(prober, from, to, namespaces))
}

// judgeTenant sends a test connection, and checks that Services in unrelated namespaces do not affect its result. The
// parameter from is the client Pod, and the parameter to is the destination. namespaces lists the namespaces of these
// two. The expected result is computed as if no Services existed in any other namespace.
func (c *Checker) judgeTenant(
	prober trials.Prober, from *sim.Source, to tenantTarget, namespaces []string,
) invariant.Verdict {
	p, why := c.planOf(from, to.Target, nil)
	if why != "" {
		return invariant.NotJudged(why)
	}
	if !c.canDial(from, to.Target) || from == to.pod || from.AddrTo(to.At.Addr()) != p.client.Addr {
		return invariant.NotJudged(invariant.NotSent)
	}
	whole := c.cluster.View(from.Node)
	v := *whole
	v.Services = maps.Clone(v.Services)
	maps.DeleteFunc(v.Services, func(_ string, s *corev1.Service) bool {
		return !slices.Contains(namespaces, s.Namespace)
	})
	d := c.dialOf(&p, &v)
	switch {
	case to.pod != nil && d.Answer.Known:
		return invariant.PassBecause("address-of-own-service")
	case to.pod != nil:
	case !d.Answer.Known:
		return invariant.NotJudged(invariant.NoExpectation)
	case whole.Dial(p.client, to.At, to.Proto).Nested || leadsToOtherNamespace(whole, d.Answer.Backends, namespaces):
		return invariant.PassBecause("endpoint-is-a-service")
	}
	o, ok := prober.SendWithRetry(p.flow())
	prefix := "judged by the objects of " + strings.Join(namespaces, " and ") + " alone: "
	switch {
	case !ok:
		return invariant.NotJudged(invariant.NotSent)
	case to.pod != nil:
		return c.judgePod(tenantCheck, to.pod, o, prefix)
	}
	return c.judgeDial(tenantCheck, c.serviceAttempt(&p, d, o), prefix)
}

// leadsToOtherNamespace reports whether one of the endpoints is an external IP or load-balancer IP of a Service outside
// ownNamespaces. It searches the Services in the given view.
//
// The reference model's own flag for an endpoint that is a Service, Answer.Nested, is not enough here. The flag stays
// unset if kube-proxy serves the address.
func leadsToOtherNamespace(view *reference.View, endpoints []netip.AddrPort, ownNamespaces []string) bool {
	for _, key := range slices.Sorted(maps.Keys(view.Services)) {
		svc := view.Services[key]
		has := func(e netip.AddrPort) bool { return reference.HasExternal(svc, e.Addr()) }
		if !slices.Contains(ownNamespaces, svc.Namespace) && slices.ContainsFunc(endpoints, has) {
			return true
		}
	}
	return false
}
