package egress

import (
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/notice"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// allocatePod notes a Pod, until it is gone.
func (e *Egress) allocatePod(key string) {
	v := e.view
	e.pods[key] = true
	if !v.unheard.Has(key) {
		return
	}
	sandboxes := v.SandboxesOf.Get(key)
	heard := func(s *state.Sandbox) bool { return v.IsOfItsPod(s) && v.Namespaces.Has(s.PodNamespace) }
	if len(sandboxes) == 0 || slices.ContainsFunc(sandboxes, heard) {
		v.unheard.Delete(key)
	}
}

func (e *Egress) realisedPod(key string) {
	if !e.view.SandboxesOf.Has(key) {
		delete(e.pods, key)
	}
}

func (v *view) renderPod(l *pipeline.List, key string) (rank datapath.Precedence) {
	sandboxes := v.SandboxesOf.Get(key)
	if len(sandboxes) == 0 {
		return rank
	}
	rank.Age = min(0, -sandboxes[0].Age) // of two with one address the newer one is the Pod
	if flows, unheard := v.unheard.Lookup(key); unheard {
		for _, o := range flows { // the list of Pods may be older than the Pod: it goes on as before the start
			pipeline.Add(l, o, nil)
		}
		return rank
	}
	// A container that has outlived its Pod does not get the Egress of a new Pod with the same name.
	var earlier []*state.Sandbox
	sandboxes = slices.DeleteFunc(slices.Clone(sandboxes), func(s *state.Sandbox) bool {
		if !v.IsOfItsPod(s) {
			earlier = append(earlier, s)
			return true
		}
		return false
	})
	var src [2]netip.Addr // the Egress IP of each family
	for i, v6 := range []bool{false, true} {
		_, ip, how := v.effective(key, v6)
		if how == notSelected {
			continue
		}
		if how == selected {
			src[i] = ip
			v.resolve(l, ip)
		}
		for _, s := range sandboxes {
			mac, err := openflow.ParseMAC(s.MAC)
			if err != nil || !v.OFPorts.Has(s.HostIf) {
				continue // this goes with the Pod's other flows, in one bundle
			}
			for _, a := range s.IPs {
				if pod := a.Addr(); pod.Is6() == v6 {
					v.leavesBy(l, unit.PodEgress.Of(key), mac, pod, ip, how)
				}
			}
		}
	}
	for _, s := range sandboxes {
		for _, ip := range s.IPs {
			v.leavesAs(l, ip.Addr(), src)
		}
	}
	for _, s := range earlier {
		v.renderOrphan(l, unit.PodEgress.Of(key), s)
	}
	return rank
}

// renderOrphan renders a sandbox whose Pod is gone. Its labels are not known any more, so it cannot leave the cluster
// if any Egress could have selected it: it would leave with the node's address.
func (v *view) renderOrphan(l *pipeline.List, name string, s *state.Sandbox) {
	mac, err := openflow.ParseMAC(s.MAC)
	closed := err == nil && v.OFPorts.Has(s.HostIf) && v.mayBeSelected(s.PodNamespace)
	for _, ip := range s.IPs {
		if closed {
			v.pipeline().PodEgressNone(l, name, mac, ip.Addr())
		}
		v.leavesAs(l, ip.Addr(), [2]netip.Addr{})
	}
}

// mayBeSelected reports whether an Egress selects any Pods of a namespace.
func (v *view) mayBeSelected(namespace string) bool {
	set, known := v.Namespaces.Lookup(namespace)
	return slices.ContainsFunc(v.Egresses.Keys(strings.Compare), func(name string) bool {
		to := v.Egresses.Get(name).Spec.AppliedTo
		if to.NamespaceSelector == nil {
			return to.PodSelector != nil
		}
		selector, err := metav1.LabelSelectorAsSelector(to.NamespaceSelector)
		return err == nil && (!known || selector.Matches(labels.Set(set)))
	})
}

// leavesBy adds the flow that says where a Pod's traffic leaves, and with which Egress IP.
func (v *view) leavesBy(l *pipeline.List, name string, mac openflow.MAC, pod, ip netip.Addr, how selection) {
	p := v.pipeline()
	switch {
	case how == awaited:
		// Neither the one nor the other address until the group is here: a new Pod never begins with its
		// node's address (field bug 1).
		p.PodEgressNone(l, name, mac, pod)
	case v.isLocal(ip):
		if mark := v.marks.of(ip); mark != 0 {
			p.PodEgressLocal(l, name, mac, pod, mark)
		} else {
			p.PodEgressNone(l, name, mac, pod)
		}
	case !v.Cfg.HasTunnel():
		p.PodEgressNone(l, name, mac, pod) // another node cannot be asked
	default:
		// An address that is about to come up here may still be in use on the node that had it.
		p.PodEgressRemote(l, name, mac, pod, ip)
	}
}

// resolve has the MAC of a remote Egress IP resolved in advance, once a node says that it has the address.
func (v *view) resolve(l *pipeline.List, ip netip.Addr) {
	if v.InKernel() || !v.Cfg.HasTunnel() || v.isLocal(ip) {
		return
	}
	n := notice.TunnelNeighbour{IP: ip}
	if nodes := v.named(ip); len(nodes) > 0 {
		n.Node, n.Away, n.Contested = nodes[0], !v.IsAlive(nodes[0]), v.rivalry.Get().contested
	} else if v.NodesAt.Has(ip) {
		return // the unit of that Node has it resolved
	}
	pipeline.Add(l, n, nil)
}

// selection is how an Egress applies to a Pod.
type selection int

// The ways. awaited is a Pod that the selectors pick and the group does not have: one of the two is late.
const (
	notSelected selection = iota
	selected
	awaited
)

// effective returns the Egress that decides a Pod's source address for a family: the oldest that applies to it and has
// an address. It applies by its group if membership is read from groups, else by its selectors.
func (v *view) effective(key string, v6 bool) (oldest *v1beta1.Egress, source netip.Addr, how selection) {
	consider := func(eg *v1beta1.Egress, way selection) {
		ip := sourceFor(key, v.given.Get(eg.Name), v6)
		if ip.IsValid() && (oldest == nil || older(eg, oldest) < 0) {
			oldest, source, how = eg, ip, way
		}
	}
	bySelector := selected
	if v.Cfg.ByGroup() {
		bySelector = awaited
		for _, g := range v.GroupsOf.Get(key) {
			if eg := v.Egresses.Get(g.Name); eg != nil && eg.UID == g.Owner && v.Pods.Get(key) {
				consider(eg, selected)
			}
		}
	}
	for _, s := range v.SelectedBy.Get(key) {
		if s.Kind == boundary.KindEgress {
			consider(v.Egresses.Get(s.Name), bySelector)
		}
	}
	return oldest, source, how
}

// deciders returns the names of the Egresses that decide a Pod's source addresses.
func (v *view) deciders(key string) (names []string) {
	for _, v6 := range []bool{false, true} {
		if eg, _, _ := v.effective(key, v6); eg != nil {
			names = append(names, eg.Name)
		}
	}
	return names
}

// sourceFor returns which of the addresses of an Egress is for a Pod: of several of one family always the same one, as
// long as it is there. It is invalid if there is none of the family.
func sourceFor(key string, ips []netip.Addr, v6 bool) (best netip.Addr) {
	most := uint64(0)
	for _, ip := range ips {
		if ip.Is6() != v6 {
			continue
		}
		if w := state.Weight(key, ip.String()); !best.IsValid() || w > most {
			best, most = ip, w
		}
	}
	return best
}

// leavesAs adds with which address the connections of a Pod's address leave.
func (v *view) leavesAs(l *pipeline.List, ip netip.Addr, src [2]netip.Addr) {
	as := src[0]
	if ip.Is6() {
		as = src[1]
	}
	pipeline.Add(l, &conntrack.Source{
		From: ip, As: as, Mark: pipeline.MarkMask, Answered: v.Cfg.Traffic == config.Hybrid, Except: v.isExempt,
	}, nil)
}

// isExempt reports whether no Egress applies to a destination: nodes, Services, and what the configuration names.
func (v *view) isExempt(to netip.Addr) bool {
	cfg := v.Cfg
	in := func(p netip.Prefix) bool { return p.Contains(to) }
	other := func(node string) bool { return node != cfg.NodeName }
	own, ok := cfg.Transport(to.Is6())
	return ok && to == own || slices.ContainsFunc(v.NodesAt.Get(to), other) ||
		slices.ContainsFunc(cfg.ExceptCIDRs, in) || slices.ContainsFunc(cfg.ServiceCIDRs, in)
}
