package check

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Invariant 12: a connection from a Pod to a Pod, or to an address that was given to a Service, fares as the reference
// model says if it sees nothing of the other namespaces. The API lets another namespace have a say in two cases: an
// address was given to Services of both, or an endpoint is the address of a further Service.

// tenantTrials is how many connections are tried after a settle.
const tenantTrials = 4

// asset is an address and port that belongs to a namespace.
type asset struct {
	Target
	namespace string
	pod       *sim.Source // nil for a Service
}

// tenants checks invariant 12. Every other trial goes to an address that another namespace has tried to claim.
func (c *Checker) tenants() (out []Result) {
	if !c.w.CanPeek() || c.w.Lossy() || !c.w.NetworkSettled() {
		return nil
	}
	var active []string // the namespaces with Services or policies
	for _, o := range slices.Concat(c.list(kube.KindService), c.list(kube.KindNetworkPolicy)) {
		active = append(active, o.(metav1.Object).GetNamespace())
	}
	slices.Sort(active)
	active = slices.Compact(active)
	c.listRunning()
	pods := slices.DeleteFunc(slices.Clone(c.running), func(p *sim.Source) bool {
		return !c.intact(p) || p.Node.Unquiet() != "" || !p.Node.Idle() || !c.trusted(p.Node)
	})
	if len(pods) == 0 || len(active) == 0 {
		return nil
	}
	all, claimed := c.assets(pods)
	if len(all) == 0 {
		return nil
	}
	var trials []func(probe func(sim.Flow) (sim.Result, error))
	for i := range tenantTrials {
		from, to := pods[c.draw(len(pods))], all[c.draw(len(all))]
		if i%2 == 0 && len(claimed) > 0 {
			to = claimed[c.draw(len(claimed))]
		}
		own := []string{namespaceOf(from.Pod), to.namespace}
		if !slices.ContainsFunc(active, func(ns string) bool { return !slices.Contains(own, ns) }) {
			continue
		}
		trials = append(trials, func(probe func(sim.Flow) (sim.Result, error)) {
			c.count++
			if why := c.disturbed(from, to, own, probe); why != "" && len(out) == 0 {
				f := sim.Flow{From: from, To: to.At.Addr(), Port: to.At.Port(), Proto: to.Proto}
				out = append(out, Result{ID: 12, Node: from.Node.Name(), Flow: &f, Detail: fmt.Sprintf(
					"judged by the objects of %s alone: %s", strings.Join(slices.Compact(own), " and "), why)})
			}
		})
	}
	if len(trials) == 0 {
		return nil
	}
	err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for _, trial := range trials {
			trial(probe)
		}
	})
	if err != nil {
		out = append(out, Result{ID: 12, Detail: err.Error()})
	}
	return out
}

func namespaceOf(key string) string {
	namespace, _, _ := strings.Cut(key, "/")
	return namespace
}

// assets lists the ports of some Pods and of all Services, and those among them whose address a Service of another
// namespace has as an external IP.
func (c *Checker) assets(pods []*sim.Source) (all, claimed []asset) {
	givenTo, wantedBy := map[netip.Addr][]string{}, map[netip.Addr][]string{}
	for _, o := range c.list(kube.KindService) {
		svc := o.(*corev1.Service)
		given := slices.Clone(svc.Spec.ClusterIPs)
		for _, in := range svc.Status.LoadBalancer.Ingress {
			given = append(given, in.IP)
		}
		for _, a := range parsed(given) {
			givenTo[a] = append(givenTo[a], svc.Namespace)
			for _, p := range svc.Spec.Ports {
				t := Target{At: netip.AddrPortFrom(a, uint16(p.Port)), Proto: kube.ProtocolNumber(p.Protocol)}
				all = append(all, asset{Target: t, namespace: svc.Namespace})
			}
		}
		for _, a := range parsed(svc.Spec.ExternalIPs) {
			wantedBy[a] = append(wantedBy[a], svc.Namespace)
		}
	}
	for _, pod := range pods {
		for _, a := range []netip.Addr{pod.Addr(false), pod.Addr(true)} {
			if !a.IsValid() || c.podNetwork(a) == nil {
				continue
			}
			// Nobody need listen on the port: a refusal by the Pod shows that the connection came through.
			t := Target{At: netip.AddrPortFrom(a, unserved), Proto: packet.ProtoTCP}
			if port := listenedPort(pod); port != 0 {
				t.At = netip.AddrPortFrom(a, port)
			}
			all = append(all, asset{Target: t, namespace: namespaceOf(pod.Pod), pod: pod})
		}
	}
	hasOther := func(namespaces []string, x asset) bool {
		return slices.ContainsFunc(namespaces, func(ns string) bool { return ns != x.namespace })
	}
	all = slices.DeleteFunc(all, func(x asset) bool { return hasOther(givenTo[x.At.Addr()], x) })
	for _, x := range all {
		if hasOther(wantedBy[x.At.Addr()], x) {
			claimed = append(claimed, x)
		}
	}
	return all, claimed
}

func parsed(texts []string) (out []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// listenedPort returns a TCP port on which a Pod listens, or 0.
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

// disturbed makes a connection, and describes how it differs from what the objects of its own namespaces call for.
func (c *Checker) disturbed(from *sim.Source, to asset, own []string, probe func(sim.Flow) (sim.Result, error)) string {
	d, ok := c.dialOf(from, to.Target, nil, 0)
	if !ok || from == to.pod || from.AddrTo(to.At.Addr()) != d.client.Addr {
		return ""
	}
	whole := c.view(from.Node)
	v := *whole
	v.Services = maps.Clone(v.Services)
	maps.DeleteFunc(v.Services, func(_ string, s *corev1.Service) bool { return !slices.Contains(own, s.Namespace) })
	answer := v.Dial(d.client, to.At, to.Proto)
	if to.pod == nil {
		if answer.Known && (whole.Dial(d.client, to.At, to.Proto).Nested || leadsOutside(whole, answer.Backends, own)) {
			return ""
		}
		return c.misdialled(&d, c.judged(&d, &v, &answer), probe)
	}
	if answer.Known {
		return "" // a Service of one of the two has the Pod's address
	}
	f := sim.Flow{From: from, To: to.At.Addr(), Port: to.At.Port(), Proto: to.Proto}
	r, err := insist(probe, f, firstPackets)
	switch {
	case err != nil:
		return err.Error()
	case r.Verdict == sim.Drop && c.denied(f):
		return ""
	case r.Verdict == sim.OK && r.Backend == to.pod.Pod, r.Verdict == sim.Reject && !c.listens(to.At, to.Proto):
		return ""
	}
	return fmt.Sprintf("%s -> Pod %s, %s/tcp: got %s, answered by %q (%s)", from.Pod, to.pod.Pod, to.At, r.Verdict,
		r.Backend, r.Note)
}

// leadsOutside reports whether an endpoint is an external address of a Service in a namespace other than own. The
// reference model does not call that nested if kube-proxy serves the address.
func leadsOutside(v *reference.View, endpoints []netip.AddrPort, own []string) bool {
	for _, key := range slices.Sorted(maps.Keys(v.Services)) {
		svc := v.Services[key]
		has := func(e netip.AddrPort) bool { return reference.HasExternal(svc, e.Addr()) }
		if !slices.Contains(own, svc.Namespace) && slices.ContainsFunc(endpoints, has) {
			return true
		}
	}
	return false
}
