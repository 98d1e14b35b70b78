package tank

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// history records the machines, Pods and addresses that have existed during the test. A test may check that a deleted
// Pod or Service no longer replies, but naming an object that never existed is a mistake in the test.
type history struct {
	apiVersion uint64                 // the API's resourceVersion at the last update
	pods       map[string]*corev1.Pod // the latest version, by namespace/name
	addresses  map[netip.Addr]bool
	machines   map[string]bool
}

func (h *history) update(live *scenarios.Live) {
	if h.pods == nil {
		h.pods = map[string]*corev1.Pod{}
		h.addresses = map[netip.Addr]bool{}
		h.machines = map[string]bool{}
	}
	for _, m := range live.Machines() {
		h.machines[m.Name] = true
		for _, ip := range slices.Concat(m.Addrs, m.Gateways) {
			h.addresses[ip] = true
		}
	}
	live.API(func(c *kube.Cluster) {
		if c.Version() == h.apiVersion {
			return
		}
		h.apiVersion = c.Version()
		for _, o := range c.List(kube.KindPod) {
			pod := o.(*corev1.Pod)
			h.pods[pod.Namespace+"/"+pod.Name] = pod
			h.add(podAddresses(pod))
		}
		for _, o := range c.List(kube.KindService) {
			h.add(serviceAddresses(o.(*corev1.Service)))
		}
		for _, o := range c.List(kube.KindEndpointSlice) {
			for _, e := range o.(*discoveryv1.EndpointSlice).Endpoints {
				h.add(e.Addresses)
			}
		}
	})
}

func (h *history) add(addresses []string) {
	for _, text := range addresses {
		if ip, err := netip.ParseAddr(text); err == nil {
			h.addresses[ip] = true
		}
	}
}

func podAddresses(pod *corev1.Pod) (out []string) {
	for _, ip := range pod.Status.PodIPs {
		out = append(out, ip.IP)
	}
	return out
}

func serviceAddresses(svc *corev1.Service) []string {
	out := slices.Concat(svc.Spec.ClusterIPs, svc.Spec.ExternalIPs)
	for _, in := range svc.Status.LoadBalancer.Ingress {
		out = append(out, in.IP)
	}
	return out
}

// checkTarget is called for a probe p that got no reply. It returns an error if no Pod, Service or machine has ever had
// the target address. There is no error if a policy denies the connection, because the address may then stand for a
// host on the internet.
func (k *Tank) checkTarget(p lang.Probe) error {
	k.lock.Lock()
	defer k.lock.Unlock()
	ips, _ := k.live.Addresses(p.To.Address) // a Pod or Service may have been deleted during a stream
	known := func(ip netip.Addr) bool { return k.history.addresses[ip] || len(k.live.Holders(ip)) > 0 }
	if len(ips) == 0 || slices.ContainsFunc(ips, known) {
		return nil
	}
	if d, err := k.live.Denial(p); err == nil && d.Sure > 0 {
		return nil
	}
	return fmt.Errorf("no Pod, Service, node or external host has had the address %s, so it cannot reply. "+
		"If that is intended, use Experience(\"drop\")", ips[0])
}

// checkNames returns an error if expectation e names a Pod, port, address or node that no connection could match, such
// as a Pod that never existed. If negatedOnly is set, it checks only the terms of the form KEY!=VALUE.
func (k *Tank) checkNames(e *lang.Expect, negatedOnly bool) error {
	k.lock.Lock()
	defer k.lock.Unlock()
	backends := valuesOf(e.Backend, negatedOnly)
	if !negatedOnly {
		backends = slices.Concat(backends, e.Backends)
	}
	addresses := slices.Concat(valuesOf(e.Source, negatedOnly), valuesOf(e.To, negatedOnly))
	for _, b := range backends {
		pod := k.history.pods[b.Address.String()]
		switch {
		case pod == nil && b.Kind == lang.AddrPod:
			return fmt.Errorf("there has never been a Pod %s", b.Address)
		case pod == nil:
			addresses = append(addresses, b.Address)
		case b.Port != 0 && !mayListen(pod, b.Port):
			return fmt.Errorf("the Pod %s does not listen on port %d", b.Address, b.Port)
		}
	}
	for _, a := range addresses {
		if _, err := k.live.Addresses(a); err != nil {
			return fmt.Errorf("cannot compare with %s: %w", a, err)
		}
	}
	for _, n := range slices.Concat(valuesOf(e.Via, negatedOnly), valuesOf(e.ReplyVia, negatedOnly)) {
		_, err := k.live.Addresses(lang.Address{Kind: lang.AddrNode, Node: n})
		external := slices.ContainsFunc(k.live.Machines(), func(m scenarios.Machine) bool { return m.Name == n.Name })
		if err != nil && !external {
			return fmt.Errorf("cannot compare with %s: %w", n, err)
		}
	}
	return nil
}

// valuesOf returns the values in m, a term KEY=VALUE or KEY!=VALUE of an expectation. It returns nil if m is nil. If
// negatedOnly is set, it also returns nil for the form KEY=VALUE.
func valuesOf[T fmt.Stringer](m *lang.Match[T], negatedOnly bool) []T {
	if m == nil || (negatedOnly && !m.Not) {
		return nil
	}
	return m.Of
}
