package sim

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/datapath"
)

// newTold returns an empty record of an agent's input.
func newTold() *Told {
	return &Told{
		Services: map[string]*corev1.Service{}, Slices: map[string]map[string]*discoveryv1.EndpointSlice{},
		serviceOf: map[string]string{}, Nodes: map[string]*corev1.Node{},
		Pods: map[string]*corev1.Pod{}, Namespaces: map[string]*corev1.Namespace{},
		Egresses: map[string]*v1beta1.Egress{},
		IPPools:  map[string]*v1beta1.IPPool{},
		Pools:    map[string]*v1beta1.ExternalIPPool{}, Groups: map[string]*v1beta1.EgressGroup{},
		Addresses: map[netip.Addr][]string{}, Policies: map[string]*networkingv1.NetworkPolicy{},
		ClusterPolicies: map[string]*policyv1beta1.ClusterNetworkPolicy{},
	}
}

// apply updates the record t with an event that the agent receives. The simulator keeps this record independently of
// the agent's own tables, so that checks can catch an agent that forgets, confuses or ignores its input.
func (t *Told) apply(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		t.applyObject(e)
	case boundary.MembersEvent:
		e.Joined = e.Joined || t.members.Joined
		t.Alive = e.Alive
		t.Readiness = e.Readiness
		t.Claimed = claimedAddresses(e)
		t.members = e
	case datapath.DisconnectEvent:
		t.SwitchDown = !e.Connected
	case datapath.AddressEvent:
		links := slices.DeleteFunc(slices.Clone(t.Addresses[e.Addr]), func(l string) bool { return l == e.Link })
		if e.Present {
			links = append(links, e.Link)
			slices.Sort(links)
		}
		if len(links) == 0 {
			delete(t.Addresses, e.Addr)
		} else {
			t.Addresses[e.Addr] = links
		}
	}
}

// claimedAddresses returns the addresses whose claims in the event e name a node that may still be serving them.
func claimedAddresses(e boundary.MembersEvent) (addresses []netip.Addr) {
	for _, c := range e.Claims {
		_, isAlive := slices.BinarySearch(e.Alive, c.Holder)
		mayServe := isAlive || slices.Contains(e.Forwarding, c.Holder) || slices.Contains(e.Unreachable, c.Holder)
		if mayServe && c.Grade != boundary.GradeVacant {
			addresses = append(addresses, c.IP)
		}
	}
	return addresses
}

func (t *Told) applyObject(e boundary.ObjectEvent) {
	switch e.Kind {
	case boundary.KindService:
		storeObject(t.Services, e)
	case boundary.KindNode:
		storeObject(t.Nodes, e)
	case boundary.KindPod:
		storeObject(t.Pods, e)
	case boundary.KindNamespace:
		storeObject(t.Namespaces, e)
	case boundary.KindEgress:
		storeObject(t.Egresses, e)
	case boundary.KindExternalIPPool:
		storeObject(t.Pools, e)
	case boundary.KindIPPool:
		storeObject(t.IPPools, e)
	case boundary.KindEgressGroup:
		storeObject(t.Groups, e)
	case boundary.KindNetworkPolicy:
		storeObject(t.Policies, e)
	case boundary.KindClusterNetworkPolicy:
		storeObject(t.ClusterPolicies, e)
	case boundary.KindPeerPod:
		storeObject(t.Peers, e)
	case boundary.KindEndpointSlice:
		// Use the index instead of a search, because a starting agent receives thousands of slices.
		if was, ok := t.serviceOf[e.Key]; ok {
			delete(t.serviceOf, e.Key)
			delete(t.Slices[was], e.Key)
			if len(t.Slices[was]) == 0 {
				delete(t.Slices, was)
			}
		}
		if s, ok := e.Object.(*discoveryv1.EndpointSlice); ok && s != nil {
			service := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
			if t.Slices[service] == nil {
				t.Slices[service] = map[string]*discoveryv1.EndpointSlice{}
			}
			t.Slices[service][e.Key], t.serviceOf[e.Key] = s, service
		}
	}
}

// storeObject stores the object of event e in map m, under the event's key. If the event is a deletion, it deletes that
// key.
func storeObject[T any, P interface {
	*T
	runtime.Object
}](m map[string]P, e boundary.ObjectEvent,
) {
	if o, ok := e.Object.(P); ok && o != nil {
		m[e.Key] = o
		return
	}
	delete(m, e.Key)
}
