package services

import (
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/serviceip"
	"towtank/agent/state"
	"towtank/agent/unit"
)

// portsOf returns a key for each port and IP family of a Service that this agent serves. The argument key is the
// Service's namespace/name.
func portsOf(cfg *config.Config, key string, svc *corev1.Service) (list []unit.Port) {
	for _, v6 := range cfg.Families() {
		if isServed(cfg, svc, v6) {
			for _, p := range svc.Spec.Ports {
				list = append(list, unit.Port{Service: key, Name: portName(p.Name, p.Protocol), V6: v6})
			}
		}
	}
	return list
}

func isServed(cfg *config.Config, svc *corev1.Service, v6 bool) bool {
	return svc != nil && hasClusterIP(svc) && !state.IsSkipped(cfg, svc) && clusterIP(svc, v6).IsValid()
}

// findPort returns the Service and the port for a key from portsOf, or nil if the port is no longer served.
func findPort(v *state.View, key unit.Port) (svc *corev1.Service, port *corev1.ServicePort) {
	svc = v.Services.Get(key.Service)
	if isServed(v.Cfg, svc, key.V6) {
		for i := range svc.Spec.Ports {
			if p := &svc.Spec.Ports[i]; key.Name == portName(p.Name, p.Protocol) {
				return svc, p
			}
		}
	}
	return nil, nil
}

// portName returns the name that identifies a Service port within its Service: the port's own name, or else its
// protocol in lower case.
func portName(port string, proto corev1.Protocol) string {
	switch {
	case port != "":
		return port
	case proto == corev1.ProtocolTCP:
		return "tcp"
	}
	return strings.ToLower(string(proto))
}

// hasClusterIP reports whether svc has a ClusterIP. The agent ignores Services without one.
func hasClusterIP(svc *corev1.Service) bool {
	return svc.Spec.Type != corev1.ServiceTypeExternalName && svc.Spec.ClusterIP != corev1.ClusterIPNone &&
		svc.Spec.ClusterIP != ""
}

// maxAffinitySeconds is the longest session affinity. It is the largest timeout of a flow (16 bits, OpenFlow 1.5,
// 7.3.4.2).
const maxAffinitySeconds = 65535

// affinity returns how long the switch remembers a client's endpoint, or 0 if svc has no session affinity.
func affinity(svc *corev1.Service) (seconds uint16) {
	if svc.Spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0
	}
	want := int32(corev1.DefaultClientIPServiceAffinitySeconds)
	if c := svc.Spec.SessionAffinityConfig; c != nil && c.ClientIP != nil && c.ClientIP.TimeoutSeconds != nil {
		want = *c.ClientIP.TimeoutSeconds
	}
	return uint16(min(max(want, 1), maxAffinitySeconds))
}

// clusterIP returns the Service's ClusterIP in the given IP family, or the zero Addr if there is none.
func clusterIP(svc *corev1.Service, v6 bool) netip.Addr {
	ips := svc.Spec.ClusterIPs
	if len(ips) == 0 {
		ips = []string{svc.Spec.ClusterIP}
	}
	for _, t := range ips {
		if ip, err := boundary.ParseAddr(t); err == nil && ip.Is6() == v6 {
			return ip
		}
	}
	return netip.Addr{}
}

// servedAddress is a load-balancer address or an external IP that the agent serves. It can be both.
type servedAddress struct {
	netip.Addr
	external bool // it is in spec.externalIPs, so source ranges do not apply
	balancer bool // it is in the load balancer status, so the Service owns all its ports
}

// servedAddresses returns the external IPs and load-balancer addresses of svc that the agent is configured to serve. It
// omits load-balancer addresses with ipMode Proxy, and IP families in which svc has no ClusterIP.
func servedAddresses(cfg *config.Config, svc *corev1.Service) []servedAddress {
	var out []servedAddress
	index := map[netip.Addr]int{}
	add := func(text string, balancer bool) {
		ip, err := boundary.ParseAddr(text)
		if err != nil || !clusterIP(svc, ip.Is6()).IsValid() {
			return
		}
		if i, ok := index[ip]; ok {
			out[i].balancer = out[i].balancer || balancer
			return
		}
		index[ip] = len(out)
		out = append(out, servedAddress{ip, !balancer, balancer})
	}
	if cfg.ProxyAll {
		for _, t := range svc.Spec.ExternalIPs {
			add(t, false)
		}
	}
	if servesBalancer(cfg, svc) && svc.Spec.Type == corev1.ServiceTypeLoadBalancer {
		for _, in := range svc.Status.LoadBalancer.Ingress {
			if in.IPMode == nil || *in.IPMode != corev1.LoadBalancerIPModeProxy {
				add(in.IP, true)
			}
		}
	}
	return out
}

// servesBalancer reports whether the agent serves the load-balancer addresses of svc. It always serves an address from
// a pool, because a node holds that address and there is no other load balancer.
func servesBalancer(cfg *config.Config, svc *corev1.Service) bool {
	return cfg.ProxyLoadBalancerIPs || serviceip.IsGiven(svc)
}

func protocolOf(p *corev1.ServicePort) corev1.Protocol {
	if p.Protocol == "" {
		return corev1.ProtocolTCP
	}
	return p.Protocol
}
