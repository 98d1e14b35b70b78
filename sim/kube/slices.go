package kube

import (
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
)

// MaxEndpointsPerSlice is the most endpoints that a controller puts into one EndpointSlice: the default of
// kube-controller-manager.
const MaxEndpointsPerSlice = 100

// Values of the label endpointslice.kubernetes.io/managed-by. Each manager only modifies its own EndpointSlices.
const (
	managedBySlices = "endpointslice-controller.k8s.io"
	managedByMirror = "endpointslicemirroring-controller.k8s.io"
	managedByWorld  = "towtank"
)

// syncEndpointSlices updates the EndpointSlices of the Service with the given key to match the Pods that it selects.
func (c *Cluster) syncEndpointSlices(key string) {
	svc, ok := get[*corev1.Service](c, KindService, key)
	if !ok {
		return // the garbage collector deletes its slices
	}
	p := &packer{c: c, svc: svc, managedBy: managedBySlices, owner: ownerRef(KindService, svc, true)}
	if svc.Spec.Type == corev1.ServiceTypeExternalName {
		p.pack(nil)
		return
	}
	if len(svc.Spec.Selector) == 0 {
		return // as in Kubernetes, existing slices stay, and the user manages the endpoints
	}
	if !p.repackOnePod(c.index.sliceCaches[key]) {
		p.addPods(c.selectedPods(svc))
		p.pack(svc.Spec.IPFamilies)
	}
	delete(c.index.sliceCaches, key)
	if len(c.index.slicesByService[key]) > len(svc.Spec.IPFamilies) {
		c.index.sliceCaches[key] = &sliceCache{slices: p.existing(), changedPods: make(set)}
	}
}

// addPods adds an endpoint for each Pod and each IP family of the Service, and then sets the topology hints.
func (p *packer) addPods(pods []*corev1.Pod) {
	for _, family := range p.svc.Spec.IPFamilies {
		for _, pod := range pods {
			p.addPod(family, pod)
		}
	}
	p.setHints()
}

// AssumedAnnotation marks a placeholder Pod. "towtank try" adds such a Pod when a policy selects Pods that the
// manifests do not contain. A placeholder never becomes an endpoint, so that a Service without real Pods is not
// reported as working.
const AssumedAnnotation = "towtank/assumed"

// selectedPods returns the Pods that the Service selects, sorted by name. It omits finished Pods, and placeholder Pods
// that have AssumedAnnotation.
func (c *Cluster) selectedPods(svc *corev1.Service) []*corev1.Pod {
	var out []*corev1.Pod
	for key := range c.index.podsByLabel[firstLabel(svc.Namespace, svc.Spec.Selector)] {
		if pod, ok := get[*corev1.Pod](c, KindPod, key); ok && isEndpointOf(svc, pod) {
			out = append(out, pod)
		}
	}
	slices.SortFunc(out, func(a, b *corev1.Pod) int { return strings.Compare(a.Name, b.Name) })
	return out
}

func isEndpointOf(svc *corev1.Service, pod *corev1.Pod) bool {
	return !hasFinished(pod) && pod.Annotations[AssumedAnnotation] == "" && selects(svc, pod)
}

func hasLabel(labels map[string]string, key, value string) bool {
	v, ok := labels[key]
	return ok && v == value
}

// packer distributes the endpoints of one Service over EndpointSlices. An existing endpoint stays in its slice as long
// as its ports are unchanged, so that few slices need to be rewritten.
type packer struct {
	c         *Cluster
	svc       *corev1.Service
	managedBy string
	owner     []metav1.OwnerReference
	groups    []*sliceGroup
	// byPorts indexes groups by their family and ports.
	byPorts map[string]*sliceGroup
}

// sliceGroup holds endpoints that may share an EndpointSlice, because they have the same IP family and ports.
type sliceGroup struct {
	family    corev1.IPFamily
	ports     []discoveryv1.EndpointPort
	endpoints []discoveryv1.Endpoint
}

func (p *packer) group(family corev1.IPFamily, ports []discoveryv1.EndpointPort) *sliceGroup {
	var key strings.Builder
	key.WriteString(string(family))
	for i := range ports {
		q := &ports[i]
		fmt.Fprintf(&key, " %s/%s/%d/%s", *q.Name, *q.Protocol, *q.Port, ptr.Deref(q.AppProtocol, ""))
	}
	if g := p.byPorts[key.String()]; g != nil {
		return g
	}
	if p.byPorts == nil {
		p.byPorts = make(map[string]*sliceGroup)
	}
	g := &sliceGroup{family: family, ports: ports}
	p.byPorts[key.String()] = g
	p.groups = append(p.groups, g)
	return g
}

// addPod adds an endpoint for the Pod's address of the given IP family. It skips a Pod that has no such address. It
// also skips a Pod whose Node was deleted, unless the Service sets publishNotReadyAddresses.
func (p *packer) addPod(family corev1.IPFamily, pod *corev1.Pod) {
	ip := podIP(pod, family)
	if ip == "" {
		return
	}
	// As in Kubernetes, a Pod whose Node was deleted is not an endpoint, unless the Service sets
	// publishNotReadyAddresses.
	if _, ok := p.c.tables[KindNode].objects[pod.Spec.NodeName]; !ok && pod.Spec.NodeName != "" &&
		!p.svc.Spec.PublishNotReadyAddresses {
		return
	}
	serving := isReady(pod)
	terminating := pod.DeletionTimestamp != nil
	e := discoveryv1.Endpoint{
		Addresses: []string{ip},
		Conditions: discoveryv1.EndpointConditions{
			Ready:       new(p.svc.Spec.PublishNotReadyAddresses || (serving && !terminating)),
			Serving:     new(serving),
			Terminating: new(terminating),
		},
		TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID},
	}
	if pod.Spec.NodeName != "" {
		e.NodeName = new(pod.Spec.NodeName)
		e.Zone = p.c.zoneOf(pod.Spec.NodeName)
	}
	if pod.Spec.Hostname != "" && pod.Spec.Subdomain == p.svc.Name {
		e.Hostname = new(pod.Spec.Hostname)
	}
	g := p.group(family, endpointPorts(p.svc, pod))
	g.endpoints = append(g.endpoints, e)
}

// zoneOf returns the topology zone of the node with the given name. It returns nil if the node does not exist or has no
// zone label.
func (c *Cluster) zoneOf(node string) *string {
	if n, ok := get[*corev1.Node](c, KindNode, node); ok && n.Labels[corev1.LabelTopologyZone] != "" {
		return new(n.Labels[corev1.LabelTopologyZone])
	}
	return nil
}

// endpointPorts resolves the target ports of svc for pod. It omits named target ports that the Pod does not have.
func endpointPorts(svc *corev1.Service, pod *corev1.Pod) []discoveryv1.EndpointPort {
	ports := []discoveryv1.EndpointPort{}
	named := namedPorts(pod)
	for i := range svc.Spec.Ports {
		sp := &svc.Spec.Ports[i]
		if number, ok := targetPort(sp, named); ok {
			ports = append(ports, discoveryv1.EndpointPort{
				Name: new(sp.Name), Protocol: new(sp.Protocol), Port: new(number), AppProtocol: sp.AppProtocol,
			})
		}
	}
	return ports
}

// setHints gives each ready endpoint a topology hint for its own zone, and with PreferSameNode also for its own node.
// It does so only if the Service's spec.trafficDistribution or topology-mode annotation requests hints. If only the
// annotation requests them, a ready endpoint without a zone disables the hints for all endpoints with the same IP
// family and ports.
func (p *packer) setHints() {
	distribution := ptr.Deref(p.svc.Spec.TrafficDistribution, "")
	mode := p.svc.Annotations[corev1.AnnotationTopologyMode]
	auto := mode == "Auto" || mode == "auto"
	for _, g := range p.groups {
		if auto && distribution == "" &&
			slices.ContainsFunc(g.endpoints, func(e discoveryv1.Endpoint) bool {
				return *e.Conditions.Ready &&
					e.Zone == nil
			}) {
			continue
		}
		for i := range g.endpoints {
			e := &g.endpoints[i]
			if !*e.Conditions.Ready {
				continue
			}
			var h discoveryv1.EndpointHints
			if e.Zone != nil && (auto || distribution != "") {
				h.ForZones = []discoveryv1.ForZone{{Name: *e.Zone}}
			}
			if e.NodeName != nil && distribution == corev1.ServiceTrafficDistributionPreferSameNode {
				h.ForNodes = []discoveryv1.ForNode{{Name: *e.NodeName}}
			}
			if h.ForZones != nil || h.ForNodes != nil {
				e.Hints = &h
			}
		}
	}
}

// existing returns the Service's stored EndpointSlices whose managed-by label equals p.managedBy, sorted by name.
func (p *packer) existing() []*discoveryv1.EndpointSlice {
	var existing []*discoveryv1.EndpointSlice
	for _, key := range p.c.index.slicesByService[p.svc.Namespace+"/"+p.svc.Name].sorted() {
		if s, ok := get[*discoveryv1.EndpointSlice](p.c, KindEndpointSlice, key); ok &&
			s.Labels[discoveryv1.LabelManagedBy] == p.managedBy {
			existing = append(existing, s)
		}
	}
	return existing
}

// pack writes the endpoints collected in p.groups to EndpointSlices, for the given IP families. It deletes the existing
// slices that are no longer needed. A family without endpoints gets one empty slice.
func (p *packer) pack(families []corev1.IPFamily) {
	existing := p.existing()
	for _, family := range families {
		existing = p.packFamily(family, existing)
	}
	for _, s := range existing {
		p.c.remove(p.c.tables[KindEndpointSlice], s)
	}
}

// packFamily writes the Service's EndpointSlices for one IP family, and reuses existing slices where possible. It
// returns the existing slices that it did not reuse.
func (p *packer) packFamily(family corev1.IPFamily,
	existing []*discoveryv1.EndpointSlice) (rest []*discoveryv1.EndpointSlice) {
	addressType := discoveryv1.AddressType(family)
	var free []*discoveryv1.EndpointSlice // slices of this family that no group has used
	taken := make(map[*discoveryv1.EndpointSlice]bool)
	for _, g := range p.groups {
		if g.family != family || len(g.endpoints) == 0 {
			continue
		}
		p.packGroup(g, existing, taken)
	}
	for _, s := range existing {
		switch {
		case taken[s]:
		case s.AddressType == addressType:
			free = append(free, s)
		default:
			rest = append(rest, s)
		}
	}
	if len(taken) == 0 && !p.hasEndpoints(family) {
		// A Service without endpoints has one empty placeholder slice.
		var s *discoveryv1.EndpointSlice
		if len(free) > 0 {
			s = free[0]
			free = free[1:]
		}
		p.write(s, &sliceGroup{family: family}, nil)
	}
	return append(rest, free...)
}

func (p *packer) hasEndpoints(family corev1.IPFamily) bool {
	return slices.ContainsFunc(p.groups, func(g *sliceGroup) bool { return g.family == family && len(g.endpoints) > 0 })
}

// packGroup writes the EndpointSlices for a group of endpoints with the same IP family and ports. It adds each existing
// slice that it reuses to reusedSlices. Existing endpoints stay in their slices. New endpoints go first into slices
// that must be written anyway, then into other slices with room, and then into new slices.
func (p *packer) packGroup(g *sliceGroup, existing []*discoveryv1.EndpointSlice,
	reusedSlices map[*discoveryv1.EndpointSlice]bool) {
	wanted := make(map[string]discoveryv1.Endpoint, len(g.endpoints))
	var order []string
	for _, e := range g.endpoints {
		id := endpointID(e)
		if _, twice := wanted[id]; !twice {
			wanted[id] = e
			order = append(order, id)
		}
	}
	type plan struct {
		slice     *discoveryv1.EndpointSlice // nil for a new slice
		endpoints []discoveryv1.Endpoint
		changed   bool
	}
	var plans []*plan
	for _, s := range existing {
		reusable := apiequality.Semantic.DeepEqual(s.Ports, g.ports) || len(s.Endpoints) == 0
		if reusedSlices[s] || s.AddressType != discoveryv1.AddressType(g.family) || !reusable {
			continue
		}
		pl := &plan{slice: s}
		for _, e := range s.Endpoints {
			w, ok := wanted[endpointID(e)]
			if !ok {
				pl.changed = true
				continue
			}
			delete(wanted, endpointID(e))
			pl.changed = pl.changed || !sameEndpoint(&e, &w)
			pl.endpoints = append(pl.endpoints, w)
		}
		plans = append(plans, pl)
	}
	var added []discoveryv1.Endpoint
	for _, id := range order {
		if e, ok := wanted[id]; ok {
			added = append(added, e)
		}
	}
	fill := func(pl *plan) {
		n := min(MaxEndpointsPerSlice-len(pl.endpoints), len(added))
		pl.endpoints = append(pl.endpoints, added[:n]...)
		added = added[n:]
		pl.changed = pl.changed || n > 0
	}
	for _, changed := range []bool{true, false} {
		for _, pl := range plans {
			if pl.changed == changed && len(added) > 0 && len(pl.endpoints) < MaxEndpointsPerSlice {
				fill(pl)
			}
		}
	}
	for len(added) > 0 {
		pl := &plan{}
		fill(pl)
		plans = append(plans, pl)
	}
	for _, pl := range plans {
		if len(pl.endpoints) == 0 {
			continue // the slice is deleted, unless packFamily needs an empty one
		}
		if pl.slice != nil {
			reusedSlices[pl.slice] = true
			if !pl.changed && maps.Equal(pl.slice.Labels, p.labels()) {
				continue
			}
		}
		p.write(pl.slice, g, pl.endpoints)
	}
}

// sameEndpoint reports whether two endpoints are equal. It compares the fields by hand, because reflection is too slow
// for large Services.
func sameEndpoint(a, b *discoveryv1.Endpoint) bool {
	sameConditions := ptr.Equal(a.Conditions.Ready, b.Conditions.Ready) &&
		ptr.Equal(a.Conditions.Serving, b.Conditions.Serving) &&
		ptr.Equal(a.Conditions.Terminating, b.Conditions.Terminating)
	samePlace := ptr.Equal(a.NodeName, b.NodeName) && ptr.Equal(a.Zone, b.Zone)
	sameTarget := ptr.Equal(a.Hostname, b.Hostname) && slices.Equal(a.Addresses, b.Addresses) &&
		ptr.Equal(a.TargetRef, b.TargetRef)
	return sameConditions && samePlace && sameTarget && sameHints(a.Hints, b.Hints)
}

// sameHints reports whether two sets of topology hints name the same zones and nodes, in the same order. Either may be
// nil.
func sameHints(a, b *discoveryv1.EndpointHints) bool {
	if a == nil || b == nil {
		return a == b
	}
	return slices.Equal(a.ForZones, b.ForZones) && slices.Equal(a.ForNodes, b.ForNodes)
}

// endpointID returns a key that identifies an endpoint regardless of its conditions. The key consists of the endpoint's
// addresses and, if the endpoint refers to a Pod, the UID of that Pod.
func endpointID(e discoveryv1.Endpoint) string {
	id := strings.Join(e.Addresses, ",")
	if e.TargetRef != nil {
		id += " " + string(e.TargetRef.UID)
	}
	return id
}

// write stores an EndpointSlice with the given endpoints, and with the IP family and ports of group g. It replaces the
// existing slice old, or creates a new slice if old is nil.
func (p *packer) write(old *discoveryv1.EndpointSlice, g *sliceGroup, endpoints []discoveryv1.Endpoint) {
	t := p.c.tables[KindEndpointSlice]
	if endpoints == nil {
		endpoints = []discoveryv1.Endpoint{}
	}
	s := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: p.svc.Namespace, Labels: p.labels(), OwnerReferences: p.owner, GenerateName: p.svc.Name + "-",
		},
		AddressType: discoveryv1.AddressType(g.family), Endpoints: endpoints, Ports: g.ports,
	}
	if old != nil {
		s.Name = old.Name
		s.Annotations = old.Annotations
		p.c.replace(t, old, s)
		return
	}
	for n := 0; ; n++ {
		s.Name = p.svc.Name + "-" + nameSuffix(fmt.Sprintf("%s %s %s %s %d", p.svc.Namespace, p.svc.Name, p.managedBy,
			g.family,
			n))
		if _, exists := t.objects[t.key(s)]; !exists {
			break
		}
	}
	p.c.add(t, s)
}

// labels returns the labels for an EndpointSlice: the labels of the Service, plus the service-name and managed-by
// labels. For a headless Service, it adds the headless label.
func (p *packer) labels() map[string]string {
	labels := make(map[string]string, len(p.svc.Labels)+3)
	for k, v := range p.svc.Labels {
		if k != discoveryv1.LabelServiceName && k != discoveryv1.LabelManagedBy && k != corev1.IsHeadlessService {
			labels[k] = v
		}
	}
	if p.svc.Spec.ClusterIP == corev1.ClusterIPNone {
		labels[corev1.IsHeadlessService] = ""
	}
	labels[discoveryv1.LabelServiceName] = p.svc.Name
	labels[discoveryv1.LabelManagedBy] = p.managedBy
	return labels
}

// nameSuffix deterministically hashes text to five characters from the alphabet that Kubernetes uses for generated
// names.
func nameSuffix(text string) string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	h := fnv.New64a()
	h.Write([]byte(text))
	n := h.Sum64()
	var b [5]byte
	for i := range b {
		b[i] = letters[n%uint64(len(letters))]
		n /= uint64(len(letters))
	}
	return string(b[:])
}

func ownerRef(kind Kind, o object, controller bool) []metav1.OwnerReference {
	return []metav1.OwnerReference{{
		APIVersion: kindByName[kind].apiVersion(), Kind: string(kind), Name: o.GetName(), UID: o.GetUID(),
		Controller: new(controller), BlockOwnerDeletion: new(true),
	}}
}

// podIP returns the Pod's address of the given IP family, or "" if the Pod has none.
func podIP(pod *corev1.Pod, family corev1.IPFamily) string {
	for _, ip := range pod.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil && a.Is6() == (family == corev1.IPv6Protocol) {
			return ip.IP
		}
	}
	return ""
}

// isReady reports whether the Ready condition of pod is true.
func isReady(pod *corev1.Pod) bool {
	for i := range pod.Status.Conditions {
		if pod.Status.Conditions[i].Type == corev1.PodReady {
			return pod.Status.Conditions[i].Status == corev1.ConditionTrue
		}
	}
	return false
}
