package kube

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"
)

// admitService prepares Service s for storage as the API server does. oldSvc is the stored version, or nil for a new
// Service. admitService fills in defaults, keeps the addresses and ports allocated to oldSvc, and clears fields that no
// longer apply after a change of type. It then validates the Service, and allocates any missing cluster IPs and node
// ports.
func (c *Cluster) admitService(oldSvc, s *corev1.Service) []Problem {
	defaultService(s)
	if oldSvc != nil {
		keepAllocated(oldSvc, s)
		dropUnneeded(oldSvc, s)
	}
	if s.Spec.ClusterIP != "" && len(s.Spec.ClusterIPs) == 0 {
		s.Spec.ClusterIPs = []string{s.Spec.ClusterIP}
	}
	p := &problems{}
	c.defaultFamilies(oldSvc, s, p)
	c.validateService(oldSvc, s, p)
	if len(p.list) == 0 {
		c.allocate(oldSvc, s, p)
	}
	return p.list
}

func hasClusterIP(s *corev1.Service) bool { return s.Spec.Type != corev1.ServiceTypeExternalName }

func hasNodePorts(s *corev1.Service) bool {
	return s.Spec.Type == corev1.ServiceTypeNodePort || s.Spec.Type == corev1.ServiceTypeLoadBalancer
}

// allocatesNodePorts reports whether Service s automatically gets a node port for each port that specifies none.
func allocatesNodePorts(s *corev1.Service) bool {
	return s.Spec.Type == corev1.ServiceTypeNodePort ||
		(s.Spec.Type == corev1.ServiceTypeLoadBalancer && ptr.Deref(s.Spec.AllocateLoadBalancerNodePorts, true))
}

func hasHealthPort(s *corev1.Service) bool {
	return s.Spec.Type == corev1.ServiceTypeLoadBalancer &&
		s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// externallyAccessible reports whether externalTrafficPolicy applies to Service s. It applies to the types NodePort and
// LoadBalancer, and to a ClusterIP Service with external IPs.
func externallyAccessible(s *corev1.Service) bool {
	return hasNodePorts(s) || (s.Spec.Type == corev1.ServiceTypeClusterIP && len(s.Spec.ExternalIPs) > 0)
}

// keepAllocated copies allocated values from the stored Service oldSvc to its new version s, if s needs but omits them.
// These values are the cluster IPs, the node ports (matched by port name) and the health check node port.
func keepAllocated(oldSvc, s *corev1.Service) {
	if hasClusterIP(oldSvc) && hasClusterIP(s) {
		if s.Spec.ClusterIP == "" {
			s.Spec.ClusterIP = oldSvc.Spec.ClusterIP
		}
		if len(s.Spec.ClusterIPs) == 0 && s.Spec.ClusterIP == oldSvc.Spec.ClusterIP {
			s.Spec.ClusterIPs = slices.Clone(oldSvc.Spec.ClusterIPs)
		}
	}
	if allocatesNodePorts(oldSvc) && allocatesNodePorts(s) {
		keepNodePorts(oldSvc, s)
	}
	if hasHealthPort(oldSvc) && hasHealthPort(s) && s.Spec.HealthCheckNodePort == 0 {
		s.Spec.HealthCheckNodePort = oldSvc.Spec.HealthCheckNodePort
	}
}

func keepNodePorts(old, s *corev1.Service) {
	byName := make(map[string]int32)
	for i := range old.Spec.Ports {
		byName[old.Spec.Ports[i].Name] = old.Spec.Ports[i].NodePort
	}
	given := nodePortsOf(s)
	for i := range s.Spec.Ports {
		if port := &s.Spec.Ports[i]; port.NodePort == 0 && !given[byName[port.Name]] {
			port.NodePort = byName[port.Name]
		}
	}
}

func nodePortsOf(s *corev1.Service) map[int32]bool {
	out := make(map[int32]bool)
	for i := range s.Spec.Ports {
		if n := s.Spec.Ports[i].NodePort; n != 0 {
			out[n] = true
		}
	}
	return out
}

// dropUnneeded clears the defaulted and allocated fields of Service s that applied to its stored version oldSvc, but no
// longer apply. A patch can therefore change spec.type alone. A field is kept if the update gives it a new value.
// Fields that only users set, such as loadBalancerSourceRanges, are also kept, and may then fail validation.
func dropUnneeded(oldSvc, s *corev1.Service) {
	if hasClusterIP(oldSvc) && !hasClusterIP(s) {
		ipUnchanged := s.Spec.ClusterIP == "" || s.Spec.ClusterIP == oldSvc.Spec.ClusterIP
		ipsUnchanged := len(s.Spec.ClusterIPs) == 0 || slices.Equal(s.Spec.ClusterIPs, oldSvc.Spec.ClusterIPs)
		if ipUnchanged && ipsUnchanged {
			s.Spec.ClusterIP = ""
			s.Spec.ClusterIPs = nil
		}
		if slices.Equal(s.Spec.IPFamilies, oldSvc.Spec.IPFamilies) {
			s.Spec.IPFamilies = nil
		}
		if ptr.Equal(s.Spec.IPFamilyPolicy, oldSvc.Spec.IPFamilyPolicy) {
			s.Spec.IPFamilyPolicy = nil
		}
	}
	if hasNodePorts(oldSvc) && !hasNodePorts(s) {
		had := nodePortsOf(oldSvc)
		isNew := func(p corev1.ServicePort) bool { return p.NodePort != 0 && !had[p.NodePort] }
		if !slices.ContainsFunc(s.Spec.Ports, isNew) {
			for i := range s.Spec.Ports {
				s.Spec.Ports[i].NodePort = 0
			}
		}
	}
	if hasHealthPort(oldSvc) && !hasHealthPort(s) && s.Spec.HealthCheckNodePort == oldSvc.Spec.HealthCheckNodePort {
		s.Spec.HealthCheckNodePort = 0
	}
	if externallyAccessible(oldSvc) && !externallyAccessible(s) &&
		s.Spec.ExternalTrafficPolicy == oldSvc.Spec.ExternalTrafficPolicy {
		s.Spec.ExternalTrafficPolicy = ""
	}
	if s.Spec.Type == corev1.ServiceTypeLoadBalancer {
		return
	}
	s.Status.LoadBalancer = corev1.LoadBalancerStatus{}
	if oldSvc.Spec.Type == corev1.ServiceTypeLoadBalancer {
		if ptr.Equal(s.Spec.AllocateLoadBalancerNodePorts, oldSvc.Spec.AllocateLoadBalancerNodePorts) {
			s.Spec.AllocateLoadBalancerNodePorts = nil
		}
		if ptr.Equal(s.Spec.LoadBalancerClass, oldSvc.Spec.LoadBalancerClass) {
			s.Spec.LoadBalancerClass = nil
		}
	}
}

func defaultService(s *corev1.Service) {
	if s.Spec.Type == "" {
		s.Spec.Type = corev1.ServiceTypeClusterIP
	}
	if s.Spec.SessionAffinity == "" {
		s.Spec.SessionAffinity = corev1.ServiceAffinityNone
	}
	switch s.Spec.SessionAffinity {
	case corev1.ServiceAffinityNone:
		s.Spec.SessionAffinityConfig = nil
	case corev1.ServiceAffinityClientIP:
		a := s.Spec.SessionAffinityConfig
		if a == nil || a.ClientIP == nil || a.ClientIP.TimeoutSeconds == nil {
			s.Spec.SessionAffinityConfig = &corev1.SessionAffinityConfig{
				ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: new(corev1.DefaultClientIPServiceAffinitySeconds)},
			}
		}
	}
	for i := range s.Spec.Ports {
		port := &s.Spec.Ports[i]
		if port.Protocol == "" {
			port.Protocol = corev1.ProtocolTCP
		}
		if port.TargetPort == intstr.FromInt32(0) || port.TargetPort == intstr.FromString("") {
			port.TargetPort = intstr.FromInt32(port.Port)
		}
	}
	if externallyAccessible(s) && s.Spec.ExternalTrafficPolicy == "" {
		s.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyCluster
	}
	if s.Spec.Type == corev1.ServiceTypeExternalName {
		s.Spec.InternalTrafficPolicy = nil // the API server stores this field, but never returns it
	} else if s.Spec.InternalTrafficPolicy == nil {
		s.Spec.InternalTrafficPolicy = new(corev1.ServiceInternalTrafficPolicyCluster)
	}
	if s.Spec.Type == corev1.ServiceTypeLoadBalancer && s.Spec.AllocateLoadBalancerNodePorts == nil {
		s.Spec.AllocateLoadBalancerNodePorts = new(true)
	}
}

// clusterFamilies returns the IP families of the cluster, with the primary family first.
func (c *Cluster) clusterFamilies() []corev1.IPFamily {
	var f []corev1.IPFamily
	if c.cfg.IPv4 {
		f = append(f, corev1.IPv4Protocol)
	}
	if c.cfg.IPv6 {
		f = append(f, corev1.IPv6Protocol)
	}
	return f
}

// defaultFamilies fills in ipFamilyPolicy and ipFamilies of Service s, and adds a problem to p if the policy cannot be
// met. Missing families are derived from the cluster IPs that the user has specified, or else from the families of the
// cluster. The parameter old is the stored version, or nil.
func (c *Cluster) defaultFamilies(old, s *corev1.Service, p *problems) {
	if !hasClusterIP(s) {
		return
	}
	spec, cluster := &s.Spec, c.clusterFamilies()
	headless := spec.ClusterIP == corev1.ClusterIPNone
	// The user manages the endpoints of a headless Service without a selector, so they may have either family.
	anyFamily := headless && len(spec.Selector) == 0
	switch {
	case spec.IPFamilyPolicy != nil:
	case old != nil && old.Spec.IPFamilyPolicy != nil:
		spec.IPFamilyPolicy = new(*old.Spec.IPFamilyPolicy)
	case anyFamily:
		spec.IPFamilyPolicy = new(corev1.IPFamilyPolicyRequireDualStack)
	default:
		spec.IPFamilyPolicy = new(corev1.IPFamilyPolicySingleStack)
	}
	single := *spec.IPFamilyPolicy == corev1.IPFamilyPolicySingleStack
	if old != nil && single {
		dropSecondFamily(&old.Spec, spec)
	}
	if single && (len(spec.ClusterIPs) == 2 || len(spec.IPFamilies) == 2) {
		p.invalid("spec.ipFamilyPolicy", string(*spec.IPFamilyPolicy),
			"RequireDualStack or PreferDualStack, as there are two cluster IPs or ipFamilies")
	}
	if !single && old != nil && losesSecondFamily(&old.Spec, spec) {
		p.invalid("spec.ipFamilyPolicy", string(*spec.IPFamilyPolicy), "SingleStack, to give up the second family")
	}
	if !headless {
		for _, ip := range spec.ClusterIPs[min(len(spec.IPFamilies), len(spec.ClusterIPs)):] {
			spec.IPFamilies = append(slices.Clone(spec.IPFamilies), familyOf(ip))
		}
	}
	if len(spec.IPFamilies) == 0 {
		spec.IPFamilies = cluster[:1]
	}
	if *spec.IPFamilyPolicy == corev1.IPFamilyPolicyRequireDualStack && len(cluster) < 2 && !anyFamily {
		p.invalid("spec.ipFamilyPolicy", "RequireDualStack",
			"SingleStack or PreferDualStack: the cluster has one family only")
		return
	}
	if !single && len(spec.IPFamilies) == 1 && (len(cluster) == 2 || anyFamily) {
		spec.IPFamilies = append(slices.Clone(spec.IPFamilies), otherFamily(spec.IPFamilies[0]))
	}
}

// dropSecondFamily removes the second cluster IP and the second IP family from the updated spec, if they are the same
// as in the old spec. A user who changes a dual-stack Service to SingleStack therefore only needs to set
// ipFamilyPolicy.
func dropSecondFamily(old, spec *corev1.ServiceSpec) {
	if len(spec.ClusterIPs) == 2 && slices.Equal(spec.ClusterIPs, old.ClusterIPs) {
		spec.ClusterIPs = spec.ClusterIPs[:1]
	}
	if len(spec.IPFamilies) == 2 && slices.Equal(spec.IPFamilies, old.IPFamilies) {
		spec.IPFamilies = spec.IPFamilies[:1]
	}
}

// losesSecondFamily reports whether a Service update goes from two cluster IPs to one, or from two IP families to one.
func losesSecondFamily(old, spec *corev1.ServiceSpec) bool {
	return (len(spec.ClusterIPs) == 1 && len(old.ClusterIPs) == 2) ||
		(len(spec.IPFamilies) == 1 && len(old.IPFamilies) == 2)
}

func otherFamily(f corev1.IPFamily) corev1.IPFamily {
	if f == corev1.IPv4Protocol {
		return corev1.IPv6Protocol
	}
	return corev1.IPv4Protocol
}

// allocate picks the cluster IPs and node ports that Service s leaves unspecified, and reserves all of the Service's
// addresses and ports. oldSvc is the stored version, or nil. Addresses and ports that only oldSvc used are freed. If a
// pool is exhausted, allocate adds a problem to p and changes no pool.
func (c *Cluster) allocate(oldSvc, s *corev1.Service, p *problems) {
	had, hadPorts := allocated(oldSvc)
	lastPicked := make(map[*addressPool]netip.Addr) // the last address picked from each pool
	lastPickedPort := c.nodePorts.last
	if hasClusterIP(s) && s.Spec.ClusterIP != corev1.ClusterIPNone {
		for i, f := range s.Spec.IPFamilies {
			if i < len(s.Spec.ClusterIPs) {
				continue
			}
			pool := c.clusterIPs[f == corev1.IPv6Protocol]
			ip, ok := pool.next()
			if !ok {
				p.addf("spec.clusterIPs", "no free %s address is left in %s", f, pool.network)
				return
			}
			lastPicked[pool.poolFor(ip)] = ip
			s.Spec.ClusterIPs = append(slices.Clone(s.Spec.ClusterIPs), ip.String())
		}
		s.Spec.ClusterIP = s.Spec.ClusterIPs[0]
	}
	if allocatesNodePorts(s) {
		taken := nodePortsOf(s)
		for i := range s.Spec.Ports {
			port := &s.Spec.Ports[i]
			if oldSvc == nil && port.NodePort == 0 {
				// On creation, but not on update, ports with the same number share a node port across protocols.
				same := func(o corev1.ServicePort) bool { return o.Port == port.Port && o.NodePort != 0 }
				if i := slices.IndexFunc(s.Spec.Ports, same); i >= 0 {
					port.NodePort = s.Spec.Ports[i].NodePort
				}
			}
			if port.NodePort == 0 {
				n, ok := c.nodePorts.next(taken)
				if !ok {
					p.addf("spec.ports", "no free node port is left")
					return
				}
				port.NodePort = n
				lastPickedPort = n
			}
			taken[port.NodePort] = true
		}
	}
	if hasHealthPort(s) && s.Spec.HealthCheckNodePort == 0 {
		n, ok := c.nodePorts.next(nodePortsOf(s))
		if !ok {
			p.addf("spec.healthCheckNodePort", "no free node port is left")
			return
		}
		s.Spec.HealthCheckNodePort = n
		lastPickedPort = n
	}
	//determinism:ignore each pool is an entry of its own
	for pool, ip := range lastPicked {
		pool.last = ip
	}
	c.nodePorts.last = lastPickedPort
	//determinism:ignore each address is an entry of its own
	for ip := range had {
		c.poolOf(ip).free(ip)
	}
	//determinism:ignore each port is an entry of its own
	for n := range hadPorts {
		c.nodePorts.free(n)
	}
	has, hasPorts := allocated(s)
	//determinism:ignore each address is an entry of its own
	for ip := range has {
		c.poolOf(ip).take(ip)
	}
	//determinism:ignore each port is an entry of its own
	for n := range hasPorts {
		c.nodePorts.take(n)
	}
}

// poolOf returns the pool that contains the cluster IP. If the IP's ServiceCIDR was deleted, it returns a temporary
// empty pool, so that callers need no nil check.
func (c *Cluster) poolOf(ip netip.Addr) *addressPool {
	if pool := c.clusterIPs[ip.Is6()]; pool != nil && pool.poolFor(ip) != nil {
		return pool.poolFor(ip)
	}
	return &addressPool{used: map[netip.Addr]bool{}}
}

// allocated returns the cluster IPs and node ports of Service s, including the health check node port. The Service may
// be nil.
func allocated(s *corev1.Service) (ips map[netip.Addr]bool, ports map[int32]bool) {
	ips = make(map[netip.Addr]bool)
	ports = make(map[int32]bool)
	if s == nil || !hasClusterIP(s) {
		return ips, ports
	}
	for _, ip := range s.Spec.ClusterIPs {
		if a, err := netip.ParseAddr(ip); err == nil {
			ips[a] = true
		}
	}
	for i := range s.Spec.Ports {
		if n := s.Spec.Ports[i].NodePort; n != 0 {
			ports[n] = true
		}
	}
	if n := s.Spec.HealthCheckNodePort; n != 0 {
		ports[n] = true
	}
	return ips, ports
}

// releaseService frees the cluster IPs and node ports of a deleted Service.
func (c *Cluster) releaseService(o object) {
	ips, ports := allocated(o.(*corev1.Service))
	//determinism:ignore each address is an entry of its own
	for ip := range ips {
		c.poolOf(ip).free(ip)
	}
	//determinism:ignore each port is an entry of its own
	for n := range ports {
		c.nodePorts.free(n)
	}
}
