package state

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/agent/selection"
	"towtank/agent/unit"
)

// Sandbox is one network interface of a Pod's container: the parameters of its CNI ADD, and the resources that were
// allocated for it.
type Sandbox struct {
	boundary.Attachment
	Network               string // name of the network configuration
	PodNamespace, PodName string
	Netns                 string
	HostIf                string // host's end of the interface, and name of the port
	MAC                   string
	IPs                   []netip.Prefix
	Routes                []boundary.Route // routes other than the default routes
	Wire                  boundary.Wire    // set for secondary interfaces
	// Device is the SR-IOV virtual function that serves as the interface, in which case HostIf is its representor. It
	// is "" if the agent created the interface.
	Device string
	// Chained is set if another CNI plugin created the interface, with its addresses and routes. The interface then
	// outlives the sandbox.
	Chained bool
	// NextHops has the next hops of the interface's routes. Unless Chained is set, these are the gateways at the time
	// of the CNI ADD.
	NextHops []netip.Addr
	// Pooled is set if the addresses come from IPPools, whose status lets all nodes route to them.
	Pooled bool
	Age    int64 // order of ADD on this node; the highest is the newest
	// PodUID is the UID by which the kubelet knows the Pod. It is "" if the runtime did not pass it, or if Antrea or
	// Towtank 0.2 created the sandbox.
	PodUID string
}

// Unit returns the name of the sandbox's unit, under which the agent tracks the sandbox's link, port and flows.
func (s *Sandbox) Unit() string { return unit.Sandbox.Of(s.Attachment) }

// Gateways returns the next hops of the default routes that the agent created in the sandbox. It returns nil if another
// CNI plugin created the interface (Chained).
func (s *Sandbox) Gateways() []netip.Addr {
	if s.Chained {
		return nil
	}
	return s.NextHops
}

// PodKey returns the namespace/name of the Pod.
func (s *Sandbox) PodKey() string { return s.PodNamespace + "/" + s.PodName }

// podIdentity distinguishes a Pod from earlier and later Pods with the same name.
type podIdentity struct {
	uid     string
	static  bool
	created int64 // in milliseconds, as Sandbox.Age is
}

// IsOfItsPod reports whether the sandbox s was created for the Pod that currently has its Pod name, and not for an
// earlier Pod with that name. A container can outlive a Pod that was force-deleted. The first case that applies
// decides:
//
//   - No Pod with that name is known: false.
//   - The Pod is the mirror of a static Pod: true. A mirror Pod stays stale while the API server is down, and the
//     kubelet never runs two static Pods with the same name.
//   - The sandbox has a Pod UID: true if the UIDs are equal.
//   - The Pod's status has addresses: true if the sandbox has one of them.
//   - In all other cases: true unless the Pod is newer than the sandbox.
func (v *View) IsOfItsPod(s *Sandbox) bool {
	switch pod := v.identities.Get(s.PodKey()); {
	case pod == nil:
		return false
	case pod.static:
		return true
	case s.PodUID != "":
		return s.PodUID == pod.uid
	case !v.podIPs.Has(s.PodKey()):
		return pod.created <= s.Age
	default:
		shown := v.podIPs.Get(s.PodKey())
		return slices.ContainsFunc(s.IPs, func(p netip.Prefix) bool { return slices.Contains(shown, p.Addr()) })
	}
}

// Selector identifies a Pod selector by the kind and name of the object that contains it.
type Selector struct{ Kind, Name string }

// PooledAt records where an address from an IPPool is in use: the name of the pool, and the node of the Pod.
type PooledAt struct{ Pool, Node string }

func (s *State) indexPods() {
	v := s.View
	v.Pods = reads.Project(s.Pods.Table,
		func(_ string, p *corev1.Pod) (bool, bool) { return selection.Selectable(p), true })
	v.identities = reads.Project(s.Pods.Table, func(_ string, p *corev1.Pod) (*podIdentity, bool) {
		static := p.Annotations[corev1.MirrorPodAnnotationKey] != ""
		return &podIdentity{string(p.UID), static, p.CreationTimestamp.UnixMilli()}, true
	})
	v.podIPs = reads.Project(s.Pods.Table, func(_ string, p *corev1.Pod) ([]netip.Addr, bool) {
		list := statusAddresses(p)
		return list, len(list) > 0
	})
	v.Namespaces = reads.Project(s.Namespaces.Table,
		func(_ string, ns *corev1.Namespace) (map[string]string, bool) { return ns.Labels, true })
	v.Sandboxes = s.Sandboxes.Table
	newest := func(a, b *Sandbox) int { return cmp.Or(cmp.Compare(b.Age, a.Age), strings.Compare(a.Unit(), b.Unit())) }
	v.SandboxesOf = reads.Index(v.Sandboxes, newest, func(_ string, b *Sandbox, add func(string, *Sandbox)) {
		if b.First() {
			add(b.PodKey(), b)
		}
	})
	v.SandboxesAt = reads.Index(v.Sandboxes, newest, func(_ string, b *Sandbox, add func(netip.Addr, *Sandbox)) {
		for _, ip := range b.IPs {
			if b.First() {
				add(ip.Addr(), b)
			}
		}
	})
	s.FormerPooled = reads.NewTable[netip.Addr, netip.Addr](s.Graph)
	v.wasPooled = s.FormerPooled.Table
	s.FormerRuleDestinations = reads.NewTable[uint32, []netip.Addr](s.Graph)
	v.pooledHere = reads.Index(v.Sandboxes, strings.Compare,
		func(name string, b *Sandbox, add func(netip.Addr, string)) {
			for _, ip := range b.IPs {
				if b.Pooled {
					add(ip.Addr(), name)
				}
			}
		})
	v.Pooled = reads.Index(s.IPPools.Table, func(a, b PooledAt) int { return strings.Compare(a.Pool, b.Pool) },
		func(name string, p *v1beta1.IPPool, add func(netip.Addr, PooledAt)) {
			for _, a := range p.Status.IPAddresses {
				if ip, err := netip.ParseAddr(a.IPAddress); err == nil && a.Owner.Pod != nil && a.Owner.Pod.Node != "" {
					add(ip, PooledAt{name, a.Owner.Pod.Node})
				}
			}
		})
}

// selectPods keeps View.SelectedBy up to date with the local Pods and the Namespaces. It returns the index, to which
// the caller adds its selectors.
func (s *State) selectPods() *selection.Index[Selector] {
	by := reads.NewTable[string, []Selector](s.Graph)
	x := selection.New(func(id Selector, pod string, picked bool) {
		list := slices.DeleteFunc(slices.Clone(by.Get(pod)), func(o Selector) bool { return o == id })
		if picked {
			list = append(list, id)
		}
		slices.SortFunc(list, func(a, b Selector) int {
			return cmp.Or(strings.Compare(a.Kind, b.Kind), strings.Compare(a.Name, b.Name))
		})
		by.Put(pod, list, len(list) > 0)
	})
	s.Pods.Follow(func(key string, _, pod *corev1.Pod, _, _ bool) { x.SetPod(key, pod) })
	s.Namespaces.Follow(x.FollowNamespace)
	s.View.SelectedBy = by.Table
	return x
}

// NodeOfPooled returns the node of the Pod that has received the address a from an IPPool, or "" if there is no such
// Pod. Until the IPPools have synced, it recognises the addresses of local Pods from their sandboxes, and those of
// remote Pods from the flows of the previous agent.
func (v *View) NodeOfPooled(a netip.Addr) string {
	if !v.Synced(boundary.KindIPPool) && v.pooledHere.Has(a) {
		return v.Cfg.NodeName
	}
	if at := v.Pooled.Get(a); len(at) > 0 {
		return at[0].Node
	}
	if !v.Synced(boundary.KindIPPool) {
		if nodes := v.NodesAt.Get(v.wasPooled.Get(a)); len(nodes) > 0 {
			return nodes[0]
		}
	}
	return ""
}
