package fuzz

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/fuzz/fields"
)

// This file has the traffic of addFieldChanges. The probes state no expectation, so the reference model judges them.

// startFlows may start two standing flows, which must follow the changes or survive them.
func (w *fieldWalk) startFlows() {
	if w.chance(50) {
		return
	}
	flows := []string{
		"fields/client-a -> svc/fields/front:udp", "fields/client-b -> svc/fields/front:tcp",
		"fields/client-a -> ext:8080/udp", "fields/server-a -> ext:8080/udp", "fields/client-b -> ext",
		"ext -> nodeport/$nodeC/fields/front:udp", "ext -> lb/fields/front:udp next=$nodeB",
	}
	for _, i := range w.rng.Perm(len(flows))[:2] {
		w.addExpanded("stream field%d %s every=%s flow=one%s", i, flows[i], standingInterval, w.family())
		w.addCleanup("stream-stop field%d", i)
	}
}

// family returns the option of a probe that selects the IP family of the table's addresses.
func (w *fieldWalk) family() string {
	switch {
	case w.opts.IP != "dual":
		return ""
	case w.cluster.IPv6:
		return " family=v6"
	}
	return " family=v4"
}

// probeFromTo adds a probe. Both ends may contain the variables of the table.
func (w *fieldWalk) probeFromTo(from, to string) {
	options := w.family()
	if address, err := netip.ParseAddrPort(strings.Split(to, "/")[0]); err == nil {
		options = ""
		if address.Addr().Is6() != w.cluster.IPv6 && w.opts.IP != "dual" {
			return
		}
	}
	if from == "ext" {
		options += " next=" + w.anyNode()
	}
	w.addExpanded("probe %s -> %s%s", from, to, options)
}

// probeService probes each address of the changed Service, or of the Service that has the changed EndpointSlice.
func (w *fieldWalk) probeService(s *liveScene, c *fieldChange) {
	service := c.object
	if service.Kind() != "Service" {
		service = s.objects[slices.IndexFunc(s.objects, func(o fields.Object) bool { return o.Name() == "front" })]
	}
	serviceType := service.Text("spec.type")
	if serviceType == "ExternalName" || service.Text("spec.clusterIP") == "None" {
		return
	}
	ports := service.Get("spec.ports[]")
	anyPort := func() fields.Object { return pick(w.generator, ports...).(map[string]any) }
	number := func(port fields.Object) string {
		return ":" + port.Text("port") + "/" + strings.ToLower(cmp.Or(port.Text("protocol"), "TCP"))
	}
	insiders := []string{"fields/client-a", "fields/client-b", "node/" + w.anyNode()}
	for _, port := range ports {
		w.probeFromTo(pick(w.generator, insiders...), "svc/"+service.Key()+number(port.(map[string]any)))
	}
	if serviceType == "NodePort" || serviceType == "LoadBalancer" {
		w.probeFromTo("ext", fmt.Sprintf("nodeport/%s/%s:%s", w.anyNode(), service.Key(), anyPort().Text("name")))
	}
	addresses := slices.Concat(service.Texts("status.loadBalancer.ingress[].ip"), service.Texts("spec.externalIPs[]"),
		service.Texts("spec.loadBalancerIP"))
	for _, address := range addresses {
		if strings.Contains(address, ":") {
			address = "[" + address + "]"
		}
		w.probeFromTo(pick(w.generator, append(insiders, "ext", "ext", "ext")...), address+number(anyPort()))
	}
}

// probeEgress probes the external host from the Pod that both Egresses select, and from another. The invariants try
// the remaining Pods.
func (w *fieldWalk) probeEgress(*liveScene, *fieldChange) {
	for _, pod := range []string{pick(w.generator, "client-a", "server-a"), "client-b"} {
		w.probeFromTo("fields/"+pod, pick(w.generator, "ext", "ext", "ext:8080/udp"))
	}
}

// probeMember probes from and to the Pod member, directly and at its host ports.
func (w *fieldWalk) probeMember(s *liveScene, _ *fieldChange) {
	pod := s.objects[len(s.objects)-1]
	w.probeFromTo("fields/client-b", "fields/member"+pick(w.generator, ":8080", ":8080", ":9090", ":8080/udp"))
	if w.usesPolicies() { // both Pods have rules with the names of member's ports
		w.probeFromTo("fields/guarded", "fields/member:8080")
		w.probeFromTo("fields/guarded", "fields/member:9090")
	}
	w.probeFromTo("fields/member", pick(w.generator, "ext", "fields/server-b"))
	for _, port := range slices.Concat(pod.Get("spec.containers[].ports[]"), pod.Get("spec.initContainers[].ports[]")) {
		port := fields.Object(port.(map[string]any))
		if port.Text("hostPort") == "" || port.Text("protocol") == "SCTP" {
			continue
		}
		node := pod.Text("spec.nodeName")
		for _, from := range []string{"ext", pick(w.generator, "fields/client-a", "fields/client-b", "node/"+node)} {
			// By default all clients start with the same source port, which an old conntrack entry may still map to
			// an earlier Pod with this host port.
			w.add("probe %s -> node/%s:%s/%s sport=%d%s", from, node, port.Text("hostPort"),
				strings.ToLower(cmp.Or(port.Text("protocol"), "TCP")), 20000+len(w.lines), w.family())
		}
	}
}

// probePooledPod probes from and to the Pod that has an address from an IPPool.
func (w *fieldWalk) probePooledPod(*liveScene, *fieldChange) {
	w.probeFromTo("fields/client-a", "fields-pooled/pooled")
	w.probeFromTo("fields-pooled/pooled", pick(w.generator, "ext", "fields/server-a"))
}

// probePolicy probes the Pod that a changed policy selects, in the direction of the changed field f. It varies the
// ports if f is about ports, and otherwise the peers.
func (w *fieldWalk) probePolicy(pod string, f *fields.Field) {
	isEgress := strings.HasPrefix(f.Path, "spec.egress") || (!strings.HasPrefix(f.Path, "spec.ingress") && w.chance(50))
	peers := []string{"fields/server-a", "fields/client-b", pick(w.generator, "fields/client-a", "fields/server-b"),
		"fields-other/visitor"}
	if isEgress {
		peers = []string{"fields/server-a", "fields/server-b", "fields-other/visitor",
			pick(w.generator, "ext", "ext", "node/$nodeB", "gateway/$nodeB", "gateway/$nodeA")}
	}
	if strings.HasSuffix(f.Path, ".nodes") {
		peers = []string{"node/$nodeB", "gateway/$nodeB", "gateway/$nodeA"}
	}
	ports := []string{":8080"}
	if strings.Contains(f.Path, ".ports") || strings.Contains(f.Path, ".protocols") {
		peers = peers[1:2]
		ports = []string{":8080", ":8080/udp", ":8080/sctp", ":9090"}
	}
	for _, peer := range peers {
		for _, port := range ports {
			if isEgress {
				w.probeFromTo(pod, peer+port)
			} else {
				w.probeFromTo(peer, pod+port)
			}
		}
	}
}
