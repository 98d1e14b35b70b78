package kube

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/utils/ptr"
)

// validateService validates Service s after its defaults were filled in, and adds any problems to p. oldSvc is the
// stored version, or nil for a new Service.
func (c *Cluster) validateService(oldSvc, s *corev1.Service, p *problems) {
	oneOf(p, "spec.type", s.Spec.Type, corev1.ServiceTypeClusterIP, corev1.ServiceTypeNodePort,
		corev1.ServiceTypeLoadBalancer, corev1.ServiceTypeExternalName)
	c.validateClusterIPs(oldSvc, s, p)
	c.validatePorts(oldSvc, s, p)
	validateSelector(p, "spec.selector", s.Spec.Selector)
	oneOf(p, "spec.sessionAffinity", s.Spec.SessionAffinity, corev1.ServiceAffinityNone, corev1.ServiceAffinityClientIP)
	if a := s.Spec.SessionAffinityConfig; a != nil && a.ClientIP != nil && a.ClientIP.TimeoutSeconds != nil {
		if n := *a.ClientIP.TimeoutSeconds; n < 1 || n > 86400 {
			p.invalid("spec.sessionAffinityConfig.clientIP.timeoutSeconds", n, "1 to 86400")
		}
	}
	c.validateTrafficPolicies(oldSvc, s, p)
	for i, ip := range s.Spec.ExternalIPs {
		parseNonSpecialIP(p, fmt.Sprintf("spec.externalIPs[%d]", i), ip)
	}
	validateLoadBalancerFields(oldSvc, s, p)
	if d := s.Spec.TrafficDistribution; d != nil {
		oneOf(p, "spec.trafficDistribution", *d,
			corev1.ServiceTrafficDistributionPreferClose, corev1.ServiceTrafficDistributionPreferSameZone,
			corev1.ServiceTrafficDistributionPreferSameNode)
	}
	if s.Spec.Type == corev1.ServiceTypeExternalName {
		switch name := strings.TrimSuffix(s.Spec.ExternalName, "."); {
		case name == "":
			p.addf("spec.externalName", "is required for type ExternalName")
		case len(validation.IsDNS1123Subdomain(name)) > 0:
			p.invalid("spec.externalName", s.Spec.ExternalName, "a DNS name")
		}
	}
	validateLoadBalancerStatus(s, p)
}

// validateLoadBalancerFields checks the fields that only Services of type LoadBalancer may set. Like the API server, it
// does not check loadBalancerIP.
func validateLoadBalancerFields(old, s *corev1.Service, p *problems) {
	ranges := s.Spec.LoadBalancerSourceRanges
	class := s.Spec.LoadBalancerClass
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer {
		for _, f := range []struct {
			name string
			set  bool
		}{
			{"loadBalancerSourceRanges", len(ranges) > 0}, {"loadBalancerClass", class != nil},
			{"allocateLoadBalancerNodePorts", s.Spec.AllocateLoadBalancerNodePorts != nil},
		} {
			if f.set {
				p.addf("spec."+f.name, "may only be set if spec.type is LoadBalancer, found %s", s.Spec.Type)
			}
		}
		return
	}
	var had []string
	if old != nil {
		for _, r := range old.Spec.LoadBalancerSourceRanges {
			had = append(had, strings.TrimSpace(r))
		}
		if old.Spec.Type == s.Spec.Type && !ptr.Equal(old.Spec.LoadBalancerClass, class) {
			p.addf("spec.loadBalancerClass", "cannot be changed")
		}
	}
	for i, r := range ranges {
		// The API server allows spaces around a range, for compatibility with the older annotation.
		path := field.NewPath("spec", "loadBalancerSourceRanges").Index(i)
		p.addFieldErrors(validation.IsValidCIDRForLegacyField(path, strings.TrimSpace(r), true, had))
	}
	if class != nil && len(validation.IsQualifiedName(*class)) > 0 {
		p.invalid("spec.loadBalancerClass", *class, "a name as example.com/internal")
	}
}

func (c *Cluster) validateTrafficPolicies(old, s *corev1.Service, p *problems) {
	if i := s.Spec.InternalTrafficPolicy; i != nil {
		oneOf(p, "spec.internalTrafficPolicy", *i, corev1.ServiceInternalTrafficPolicyCluster,
			corev1.ServiceInternalTrafficPolicyLocal)
	}
	if externallyAccessible(s) {
		oneOf(p, "spec.externalTrafficPolicy", s.Spec.ExternalTrafficPolicy, corev1.ServiceExternalTrafficPolicyCluster,
			corev1.ServiceExternalTrafficPolicyLocal)
	} else if s.Spec.ExternalTrafficPolicy != "" {
		p.addf("spec.externalTrafficPolicy",
			"may only be set for NodePort and LoadBalancer, and with externalIPs; found %s for type %s",
			s.Spec.ExternalTrafficPolicy, s.Spec.Type)
	}
	n := s.Spec.HealthCheckNodePort
	switch {
	case n == 0:
	case !hasHealthPort(s):
		p.addf("spec.healthCheckNodePort",
			"may only be set if spec.type is LoadBalancer and spec.externalTrafficPolicy Local; found %d", n)
	case old != nil && hasHealthPort(old) && old.Spec.HealthCheckNodePort != n:
		p.addf("spec.healthCheckNodePort", "cannot be changed: it is %d, found %d", old.Spec.HealthCheckNodePort, n)
	case nodePortsOf(s)[n]:
		p.addf("spec.healthCheckNodePort", "found %d, which is a node port of the Service, too", n)
	default:
		c.validateNodePort(old, "spec.healthCheckNodePort", n, p)
	}
}

// validateNodePort adds a problem to p if port n is outside the node port range, or if another Service uses the port.
// oldSvc is the stored version of the Service being validated, or nil.
func (c *Cluster) validateNodePort(oldSvc *corev1.Service, field string, n int32, p *problems) {
	if !c.nodePorts.contains(n) {
		p.invalid(field, n, "%d to %d", c.nodePorts.from, c.nodePorts.to)
		return
	}
	if _, own := allocated(oldSvc); c.nodePorts.used[n] && !own[n] {
		p.addf(field, "found %d, which another Service has", n)
	}
}

func (c *Cluster) validateClusterIPs(old, s *corev1.Service, p *problems) {
	if !hasClusterIP(s) {
		if s.Spec.ClusterIP != "" || len(s.Spec.ClusterIPs) > 0 {
			p.addf("spec.clusterIP", "may not be set for type ExternalName; found %q", s.Spec.ClusterIP)
		}
		if len(s.Spec.IPFamilies) > 0 || s.Spec.IPFamilyPolicy != nil {
			p.addf("spec.ipFamilies", "and spec.ipFamilyPolicy may not be set for type ExternalName")
		}
		return
	}
	if f := s.Spec.IPFamilyPolicy; f != nil {
		oneOf(p, "spec.ipFamilyPolicy", *f, corev1.IPFamilyPolicySingleStack, corev1.IPFamilyPolicyPreferDualStack,
			corev1.IPFamilyPolicyRequireDualStack)
	}
	headless := s.Spec.ClusterIP == corev1.ClusterIPNone
	if headless && (s.Spec.Type == corev1.ServiceTypeNodePort || s.Spec.Type == corev1.ServiceTypeLoadBalancer) {
		p.addf("spec.clusterIP", "may not be None for type %s", s.Spec.Type)
	}
	cluster := c.clusterFamilies()
	for i, f := range s.Spec.IPFamilies {
		field := fmt.Sprintf("spec.ipFamilies[%d]", i)
		oneOf(p, field, f, corev1.IPv4Protocol, corev1.IPv6Protocol)
		if slices.Index(s.Spec.IPFamilies, f) != i {
			p.addf(field, "found %s twice", f)
		}
		if !slices.Contains(cluster, f) && (!headless || len(s.Spec.Selector) > 0) {
			p.invalid(field, string(f), "%v, the families of the cluster", cluster)
		}
	}
	if len(s.Spec.IPFamilies) > 2 {
		p.addf("spec.ipFamilies", "found %d, allowed: at most 2", len(s.Spec.IPFamilies))
	}
	if len(s.Spec.ClusterIPs) > 0 && s.Spec.ClusterIPs[0] != s.Spec.ClusterIP {
		p.addf("spec.clusterIPs[0]", "found %q, allowed: the same as spec.clusterIP, %q", s.Spec.ClusterIPs[0],
			s.Spec.ClusterIP)
	}
	if len(s.Spec.ClusterIPs) > 2 || (headless && len(s.Spec.ClusterIPs) > 1) {
		p.addf("spec.clusterIPs", "found %d, allowed: at most one of each family, or None alone",
			len(s.Spec.ClusterIPs))
		return
	}
	if !headless {
		c.validateRequestedIPs(old, s, p)
	}
	if old != nil && hasClusterIP(old) {
		validateClusterIPUpdate(old, s, p)
	}
}

// validateRequestedIPs validates the cluster IPs that Service s specifies. Each IP must have the family of its entry in
// spec.ipFamilies. Each IP must also be a free address of a Service network, or already belong to oldSvc, the stored
// version of the Service.
func (c *Cluster) validateRequestedIPs(oldSvc, s *corev1.Service, p *problems) {
	hadIPs, _ := allocated(oldSvc)
	for i, ip := range s.Spec.ClusterIPs {
		field := fmt.Sprintf("spec.clusterIPs[%d]", i)
		if i == 0 {
			field = "spec.clusterIP"
		}
		a, ok := parseIP(p, field, ip)
		if !ok {
			continue
		}
		pool := c.clusterIPs[a.Is6()]
		switch {
		case i < len(s.Spec.IPFamilies) && familyOf(ip) != s.Spec.IPFamilies[i]:
			p.addf(field, "found %s, which is not of family %s in spec.ipFamilies[%d]", ip, s.Spec.IPFamilies[i], i)
		case pool == nil:
			p.addf(field, "found %s, but the cluster has no %s", ip, familyOf(ip))
		case pool.poolFor(a) == nil && !hadIPs[a]:
			p.invalid(field, ip, "an address of the Service network %s", pool.network)
		case !hadIPs[a] && pool.poolFor(a).used[a]:
			p.addf(field, "found %s, which another Service has", ip)
		}
	}
}

// validateClusterIPUpdate rejects an update that changes an existing cluster IP of a Service. Unless the Service is
// headless, it also rejects a change of the primary IP family.
func validateClusterIPUpdate(old, s *corev1.Service, p *problems) {
	headless := s.Spec.ClusterIP == corev1.ClusterIPNone
	if old.Spec.ClusterIP != "" && s.Spec.ClusterIP != old.Spec.ClusterIP {
		p.addf("spec.clusterIP", "cannot be changed: it is %q, found %q", old.Spec.ClusterIP, s.Spec.ClusterIP)
		return
	}
	if !headless && old.Spec.IPFamilies[0] != s.Spec.IPFamilies[0] {
		p.addf("spec.ipFamilies[0]", "cannot be changed: it is %s, found %s", old.Spec.IPFamilies[0],
			s.Spec.IPFamilies[0])
	}
	if len(old.Spec.ClusterIPs) == 2 && len(s.Spec.ClusterIPs) == 2 && old.Spec.ClusterIPs[1] != s.Spec.ClusterIPs[1] {
		p.addf("spec.clusterIPs[1]", "cannot be changed: it is %q, found %q", old.Spec.ClusterIPs[1],
			s.Spec.ClusterIPs[1])
	}
}

func (c *Cluster) validatePorts(old, s *corev1.Service, p *problems) {
	headless := s.Spec.ClusterIP == corev1.ClusterIPNone
	if tooManyPorts(p, "spec.ports", len(s.Spec.Ports)) {
		return
	}
	if len(s.Spec.Ports) == 0 && !headless && s.Spec.Type != corev1.ServiceTypeExternalName {
		p.addf("spec.ports", "is required: found no port")
	}
	type portProto struct {
		port  int32
		proto corev1.Protocol
	}
	names := map[string]bool{}
	ports := map[portProto]bool{}
	nodePorts := map[portProto]bool{}
	for i := range s.Spec.Ports {
		port := &s.Spec.Ports[i]
		at := func(f string) string { return fmt.Sprintf("spec.ports[%d].%s", i, f) }
		switch {
		case port.Name == "" && len(s.Spec.Ports) > 1:
			p.addf(at("name"), "is required if there are several ports")
		case port.Name != "" && len(validation.IsDNS1123Label(port.Name)) > 0:
			p.invalid(at("name"), port.Name, "lower case letters, digits and -")
		case names[port.Name]:
			p.addf(at("name"), "found %q twice", port.Name)
		}
		names[port.Name] = true
		if port.Port < 1 || port.Port > 65535 {
			p.invalid(at("port"), port.Port, "1 to 65535")
		}
		oneOf(p, at("protocol"), port.Protocol, corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP)
		if pp := (portProto{port.Port, port.Protocol}); ports[pp] {
			p.addf(at("port"), "found %d/%s twice", port.Port, port.Protocol)
		} else {
			ports[pp] = true
		}
		switch t := port.TargetPort; {
		case t.Type == intstr.Int && (t.IntVal < 1 || t.IntVal > 65535):
			p.invalid(at("targetPort"), t.IntVal, "1 to 65535, or the name of a container's port")
		case t.Type == intstr.String && len(validation.IsValidPortName(t.StrVal)) > 0:
			p.invalid(at("targetPort"), t.StrVal,
				"a port's name: at most 15 lower case letters, digits and -, with a letter")
		}
		if a := port.AppProtocol; a != nil && len(validation.IsQualifiedName(*a)) > 0 {
			p.invalid(at("appProtocol"), *a, "a name as http or example.com/protocol")
		}
		if port.NodePort == 0 {
			continue
		}
		if s.Spec.Type == corev1.ServiceTypeClusterIP {
			p.addf(at("nodePort"), "may not be set for type %s; found %d", s.Spec.Type, port.NodePort)
			continue
		}
		if np := (portProto{port.NodePort, port.Protocol}); nodePorts[np] {
			p.addf(at("nodePort"), "found %d/%s twice", port.NodePort, port.Protocol)
		} else {
			nodePorts[np] = true
		}
		if hasNodePorts(s) { // the node port of an ExternalName Service is stored, but not allocated
			c.validateNodePort(old, at("nodePort"), port.NodePort, p)
		}
	}
}

func validateLoadBalancerStatus(s *corev1.Service, p *problems) {
	for i := range s.Status.LoadBalancer.Ingress {
		in := &s.Status.LoadBalancer.Ingress[i]
		at := func(f string) string { return fmt.Sprintf("status.loadBalancer.ingress[%d].%s", i, f) }
		if in.IP != "" {
			parseIP(p, at("ip"), in.IP)
		} else if in.Hostname == "" {
			p.addf(at("ip"), "found neither ip nor hostname")
		}
		if _, err := netip.ParseAddr(in.Hostname); err == nil {
			p.invalid(at("hostname"), in.Hostname, "a DNS name, not an IP address")
		} else if in.Hostname != "" && len(validation.IsDNS1123Subdomain(in.Hostname)) > 0 {
			p.invalid(at("hostname"), in.Hostname, "a DNS name")
		}
		if in.IPMode != nil {
			oneOf(p, at("ipMode"), *in.IPMode, corev1.LoadBalancerIPModeVIP, corev1.LoadBalancerIPModeProxy)
			if in.IP == "" {
				p.addf(at("ipMode"), "may only be set with ip")
			}
		}
	}
	if len(s.Status.LoadBalancer.Ingress) > 0 && s.Spec.Type != corev1.ServiceTypeLoadBalancer {
		p.addf("status.loadBalancer", "may only be set if spec.type is LoadBalancer; found %s", s.Spec.Type)
	}
}

// parseIP parses s as an IP address. If s is invalid, or has a form that Kubernetes rejects, parseIP adds a problem to
// p and returns false.
func parseIP(p *problems, field, s string) (netip.Addr, bool) {
	if !isIP(s) {
		p.invalid(field, s, "an IP address")
		return netip.Addr{}, false
	}
	return netip.MustParseAddr(s), true
}

// parseNonSpecialIP parses the address of an endpoint or an external IP. Like Kubernetes' ValidateNonSpecialIP, it
// rejects unspecified, loopback and link-local addresses. It also rejects all multicast addresses, because no simulated
// packet can reach them.
func parseNonSpecialIP(p *problems, field, s string) (netip.Addr, bool) {
	a, ok := parseIP(p, field, s)
	if ok && (a.IsUnspecified() || a.IsLoopback() || a.IsLinkLocalUnicast() || a.IsMulticast()) {
		p.invalid(field, s, "an address that is not unspecified, loopback, link-local or multicast")
		return a, false
	}
	return a, ok
}

// isIP reports whether s is an address in a form that Kubernetes allows: without a zone, and not IPv4 written as IPv6.
func isIP(s string) bool {
	a, err := netip.ParseAddr(s)
	return err == nil && a.Zone() == "" && !a.Is4In6()
}
