package record

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/sim"
	"towtank/sim/kube"
)

// changeTracker finds what has changed in the simulated cluster since the last recorded snapshot (Moment). To save
// time, it compares Pods, Services and Egresses only if they were written since that snapshot.
type changeTracker struct {
	objects  map[string]runtime.Object // the newest versions, by id
	dirty    map[string]bool           // ids of the objects that were written since the last moment
	recorded map[string]Thing          // the last recorded version of each Thing, by id
	// cached JSON of Nodes, by id; every Moment needs it, and it is slow to encode
	nodeJSON map[string]json.RawMessage
	// slicesByService holds EndpointSlices by Service id, and then by slice name.
	slicesByService map[string]map[string]*discoveryv1.EndpointSlice
}

func newChangeTracker() *changeTracker {
	return &changeTracker{
		objects: map[string]runtime.Object{}, dirty: map[string]bool{}, recorded: map[string]Thing{},
		nodeJSON:        map[string]json.RawMessage{},
		slicesByService: map[string]map[string]*discoveryv1.EndpointSlice{},
	}
}

var thingKinds = map[kube.Kind]string{
	kube.KindNode: KindNode, kube.KindPod: KindPod, kube.KindService: KindService, kube.KindEgress: KindEgress,
}

// onAPIWrite stores the object from an API write, and marks the object for comparison in the next call of changes. A
// write of an EndpointSlice marks the slice's Service. Kinds that the web page does not draw are ignored.
func (b *changeTracker) onAPIWrite(e kube.Event) {
	if slice, ok := e.Object.(*discoveryv1.EndpointSlice); ok {
		id := KindService + "/" + slice.Namespace + "/" + slice.Labels[discoveryv1.LabelServiceName]
		if b.slicesByService[id] == nil {
			b.slicesByService[id] = map[string]*discoveryv1.EndpointSlice{}
		}
		b.slicesByService[id][slice.Name] = slice
		if e.Type == kube.Deleted {
			delete(b.slicesByService[id], slice.Name)
		}
		b.dirty[id] = true
		return
	}
	kind, ok := thingKinds[e.Kind]
	if !ok {
		return
	}
	id := kind + "/" + e.Key
	delete(b.nodeJSON, id)
	b.objects[id] = e.Object
	if e.Type == kube.Deleted {
		delete(b.objects, id)
	}
	b.dirty[id] = true
}

// changes returns the items of the cluster diagram (Things) that are new or have changed since the last call, and the
// ids of the deleted items.
func (b *changeTracker) changes(w *sim.World) (set []Thing, gone []string) {
	show := func(t Thing) {
		if old, ok := b.recorded[t.ID]; !ok || !reflect.DeepEqual(old, t) {
			b.recorded[t.ID] = t
			set = append(set, t)
		}
	}
	cut := outsideLargestGroup(w.Partition())
	for _, n := range w.Nodes() {
		t := b.node(n)
		var cardProblem string
		t.Cards, cardProblem = cardsOf(w, n)
		if t.Wrong == "" && slices.Contains(cut, n.Name()) && (cardProblem == "" || !reachesAllNodes(w, n)) {
			t.Wrong = "cut off"
		}
		t.Wrong = cmp.Or(t.Wrong, cardProblem)
		show(t)
	}
	for _, t := range routerThings(w) {
		show(t)
	}
	for _, x := range w.Externals() {
		id := KindHost + "/" + x.Name()
		if _, ok := b.recorded[id]; ok {
			continue // it never changes
		}
		t := Thing{ID: id, Kind: KindHost, Name: x.Name()}
		for _, v6 := range []bool{false, true} {
			if a := x.Addr(v6); a.IsValid() {
				t.IPs = append(t.IPs, a.String())
			}
		}
		show(t)
	}
	if net := networkThing(w); net.Cut != nil || net.Losses != nil || b.recorded[net.ID].ID != "" {
		show(net)
	}
	for _, id := range slices.Sorted(maps.Keys(b.dirty)) {
		o := b.objects[id]
		if o == nil {
			if _, ok := b.recorded[id]; ok {
				delete(b.recorded, id)
				gone = append(gone, id)
			}
			continue
		}
		switch o := o.(type) {
		case *corev1.Pod:
			show(podThing(id, o))
		case *corev1.Service:
			show(b.service(id, o))
		case *v1beta1.Egress:
			show(egressThing(id, o))
		}
	}
	clear(b.dirty)
	return set, gone
}

// outsideLargestGroup returns the machines that a network partition has cut off: the members of all groups except the
// largest one.
func outsideLargestGroup(groups [][]string) []string {
	largest := 0
	for i, g := range groups {
		if len(g) > len(groups[largest]) {
			largest = i
		}
	}
	var out []string
	for i, g := range groups {
		if i != largest {
			out = append(out, g...)
		}
	}
	return out
}

func networkThing(w *sim.World) Thing {
	t := Thing{ID: KindNetwork, Kind: KindNetwork, Name: "the network", Cut: w.Partition()}
	for _, l := range w.Losses() {
		t.Losses = append(t.Losses, Loss{l.A, l.B, l.Percent})
	}
	if t.Cut != nil {
		t.Wrong = "cut"
	} else if t.Losses != nil {
		t.Wrong = "loses packets"
	}
	return t
}

func (b *changeTracker) node(n *sim.Node) Thing {
	t := Thing{ID: KindNode + "/" + n.Name(), Kind: KindNode, Name: n.Name(), IPs: n.Addresses(), Agent: n.AgentState(),
		Switch: sim.AgentRuns}
	if !n.SwitchUp() {
		t.Switch = sim.AgentGone
	}
	ready := true
	if o, ok := b.objects[t.ID].(*corev1.Node); ok {
		if b.nodeJSON[t.ID] == nil {
			b.nodeJSON[t.ID] = objectJSON(kube.KindNode, o)
		}
		t.Labels = customLabels(o.Labels)
		t.Object = b.nodeJSON[t.ID]
		for _, c := range o.Status.Conditions {
			ready = ready && (c.Type != corev1.NodeReady || c.Status == corev1.ConditionTrue)
		}
	}
	switch {
	case !n.Up():
		t.Wrong = "off"
		t.Agent = sim.AgentGone
		t.Switch = sim.AgentGone
	case t.Switch != sim.AgentRuns:
		t.Wrong = "Open vSwitch is down"
	case t.Agent != sim.AgentRuns:
		t.Wrong = "agent " + t.Agent
	case n.WatchHeld():
		t.Wrong = "hears of changes late"
	case !ready:
		t.Wrong = "not ready"
	}
	return t
}

// customLabels returns a copy of the given labels without the standard keys that start with kubernetes.io/ or
// beta.kubernetes.io/. It returns nil if no label remains.
func customLabels(all map[string]string) map[string]string {
	out := map[string]string{}
	for k, v := range all {
		if !strings.HasPrefix(k, "kubernetes.io/") && !strings.HasPrefix(k, "beta.kubernetes.io/") {
			out[k] = v
		}
	}
	if len(out) == 0 {
		return nil
	}
	return out
}

func podThing(id string, p *corev1.Pod) Thing {
	t := Thing{ID: id, Kind: KindPod, Name: p.Namespace + "/" + p.Name, Node: p.Spec.NodeName,
		Labels: customLabels(p.Labels), Object: objectJSON(kube.KindPod, p)}
	for _, ip := range p.Status.PodIPs {
		t.IPs = append(t.IPs, ip.IP)
	}
	ready := slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
	switch {
	case p.DeletionTimestamp != nil:
		t.Wrong = "terminating"
	case p.Spec.NodeName == "":
		t.Wrong = "no node"
	case p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed:
		t.Wrong = strings.ToLower(string(p.Status.Phase))
	case len(t.IPs) == 0:
		t.Wrong = "starting"
	case !ready:
		t.Wrong = "not ready"
	}
	return t
}

func (b *changeTracker) service(id string, s *corev1.Service) Thing {
	t := Thing{ID: id, Kind: KindService, Name: s.Namespace + "/" + s.Name, Object: objectJSON(kube.KindService, s)}
	for _, ip := range s.Spec.ClusterIPs {
		if ip != corev1.ClusterIPNone {
			t.IPs = append(t.IPs, ip)
		}
	}
	t.IPs = append(t.IPs, s.Spec.ExternalIPs...)
	for _, in := range s.Status.LoadBalancer.Ingress {
		if in.IP != "" {
			t.IPs = append(t.IPs, in.IP)
		}
	}
	for _, p := range s.Spec.Ports {
		text := fmt.Sprintf("%d/%s", p.Port, p.Protocol)
		if p.NodePort != 0 {
			text = fmt.Sprintf("%d:%d/%s", p.Port, p.NodePort, p.Protocol)
		}
		t.Ports = append(t.Ports, text)
	}
	ready := false
	seen := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(b.slicesByService[id])) {
		for _, e := range b.slicesByService[id][name].Endpoints {
			out := Endpoint{Ready: e.Conditions.Ready == nil || *e.Conditions.Ready}
			if e.TargetRef != nil && e.TargetRef.Kind == "Pod" {
				out.Pod = e.TargetRef.Namespace + "/" + e.TargetRef.Name
			}
			for _, ip := range e.Addresses {
				out.IP = ip
				if key := out.Pod + ip; !seen[key] {
					seen[key] = true
					t.Endpoints = append(t.Endpoints, out)
				}
			}
			ready = ready || out.Ready
		}
	}
	switch {
	case s.Spec.Type == corev1.ServiceTypeExternalName:
	case len(t.Endpoints) == 0 && len(s.Spec.Selector) > 0:
		t.Wrong = "no Pod matches its selector"
	case len(t.Endpoints) == 0:
		t.Wrong = "no endpoints"
	case !ready:
		t.Wrong = "no endpoint is ready"
	}
	return t
}

func egressThing(id string, e *v1beta1.Egress) Thing {
	t := Thing{ID: id, Kind: KindEgress, Name: e.Name, Node: e.Status.EgressNode}
	t.Object = objectJSON(kube.KindEgress, e)
	t.IPs = e.IPs()
	switch {
	case len(t.IPs) == 0:
		t.Wrong = "has no address yet"
	case t.Node == "":
		t.Wrong = "no node has its address"
	}
	return t
}

// objectJSON returns o as JSON, without the metadata that the API server generates.
func objectJSON(kind kube.Kind, o runtime.Object) json.RawMessage {
	o = o.DeepCopyObject()
	o.GetObjectKind().SetGroupVersionKind(schema.FromAPIVersionAndKind(kind.APIVersion(), string(kind)))
	if m, ok := o.(metav1.Object); ok {
		m.SetUID("")
		m.SetResourceVersion("")
		m.SetGeneration(0)
		m.SetManagedFields(nil)
		m.SetCreationTimestamp(metav1.Time{})
	}
	data, err := json.Marshal(o)
	if err != nil {
		return nil
	}
	return data
}
