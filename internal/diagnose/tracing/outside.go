package tracing

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/paths"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// addOutsideHosts adds a simulated external host for the client and for the target, if they are IP addresses outside
// the cluster.
func (x *preparation) addOutsideHosts() error {
	if from := x.probe.From; from.Kind == lang.AddrIP && x.isOutside(from.IP) && x.ownerOf(from.IP) == "" {
		client := lang.External{Name: x.unusedHostName("outside-client"), IPs: []netip.Addr{from.IP}}
		if err := x.addHost(client); err != nil {
			return err
		}
		x.note("%s is assumed to be an outside host that reaches the nodes without NAT or a firewall.", from.IP)
	}
	to := x.probe.To
	if to.Kind != lang.AddrIP || !x.isOutside(to.IP) {
		return nil
	}
	if owner := x.ownerOf(to.IP); owner != "" {
		x.Unknown = fmt.Sprintf("%s belongs to %s, which does not have this address in the simulation", to.IP, owner)
		return nil
	}
	server := lang.External{Name: x.unusedHostName("outside-server"), IPs: []netip.Addr{to.IP}}
	if proto := to.Proto; to.Port != 0 {
		if proto == "" || proto == lang.ProtoHTTP {
			proto = lang.ProtoTCP
		}
		server.Serve = []lang.PortProto{{Port: to.Port, Proto: proto}}
	}
	x.note("%s is assumed to be an outside host that answers. Only the cluster's part is simulated.", to.IP)
	return x.addHost(server)
}

func (x *preparation) addHost(host lang.External) error {
	return x.runSetup(paths.RemoteHostSteps(x.live, host)...)
}

// addRoutesTo gives the simulated nodes a route to the address ip, which real nodes would reach by their default route.
// It adds no simulated host at that address.
func (x *preparation) addRoutesTo(ip netip.Addr) error {
	steps := paths.RemoteHostSteps(x.live, lang.External{IPs: []netip.Addr{ip}})
	return x.runSetup(steps[1:]...) // the first step would add the host
}

// isOutside reports whether ip is a global unicast address that is outside the Pod and Service CIDRs, and belongs to no
// node, Pod, Service or external host of the simulation.
func (x *preparation) isOutside(ip netip.Addr) bool {
	w := x.world
	contains := func(p netip.Prefix) bool { return p.Contains(ip) }
	ofNode := func(n *sim.Node) bool { return n.Netns().HasAddress(ip) || slices.ContainsFunc(n.PodCIDRs(), contains) }
	ofHost := func(h *sim.External) bool { return h.Addr(ip.Is6()) == ip }
	ofPod := func(p *corev1.Pod) bool { return slices.Contains(p.Status.PodIPs, corev1.PodIP{IP: ip.String()}) }
	ofService := func(s *corev1.Service) bool {
		all := slices.Concat(s.Spec.ClusterIPs, s.Spec.ExternalIPs)
		for _, in := range s.Status.LoadBalancer.Ingress {
			all = append(all, in.IP)
		}
		return slices.Contains(all, ip.String())
	}
	return ip.IsGlobalUnicast() && !slices.ContainsFunc(w.Options().ServiceCIDRs, contains) &&
		!slices.ContainsFunc(w.Nodes(), ofNode) && !slices.ContainsFunc(w.Externals(), ofHost) &&
		!slices.ContainsFunc(list[*corev1.Pod](w, kube.KindPod), ofPod) &&
		!slices.ContainsFunc(list[*corev1.Service](w, kube.KindService), ofService)
}

// ownerOf returns the Node or Pod that has the address ip in the user's manifests or real cluster, such as "Node n1".
// It returns "" if there is none.
func (x *preparation) ownerOf(ip netip.Addr) string {
	for _, name := range slices.Sorted(maps.Keys(x.plan.NodeAddresses)) {
		if slices.Contains(x.plan.NodeAddresses[name], ip) {
			return "Node " + name
		}
	}
	for _, id := range slices.Sorted(maps.Keys(x.plan.Objects)) {
		if slices.Contains(x.plan.Workload(id).Addresses, ip) {
			return id
		}
	}
	return ""
}

// unusedHostName returns name, with a numeric suffix if a node or an external host already has that name.
func (x *preparation) unusedHostName(name string) string {
	for i, base := 2, name; x.isMachine(name); i++ {
		name = fmt.Sprintf("%s-%d", base, i)
	}
	return name
}
