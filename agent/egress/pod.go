package egress

import (
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/config"
	"towtank/agent/internal/notice"
	"towtank/agent/internal/reads"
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
	e.exits.update(key)
	e.noteStrict(key)
	if !e.view.SandboxesOf.Has(key) {
		delete(e.pods, key)
	}
}

// noteStrict keeps a Pod's row in state.View.StrictPods.
func (e *Egress) noteStrict(key string) {
	v := e.view
	if !v.Cfg.StrictEgress || v.unheard.Has(key) {
		return
	}
	var addresses []netip.Addr
	for _, s := range v.SandboxesOf.Get(key) {
		closed := !v.IsOfItsPod(s) && v.mayBeSelected(s.PodNamespace) // see renderOrphan
		for _, a := range s.IPs {
			if closed || isSelected(v.routesOf(key, a.Addr().Is6()).flatten(a.Addr().Is6())) {
				addresses = append(addresses, a.Addr())
			}
		}
	}
	if strict := state.Of(e.env).StrictPods; len(addresses) > 0 {
		strict.Set(key, addresses)
	} else {
		strict.Delete(key)
	}
}

// isSelected reports whether an Egress applies to any destination of a Pod.
func isSelected(usual exit, others routes) bool {
	return usual.how != notSelected || slices.ContainsFunc(others, func(r route) bool { return r.how != notSelected })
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
	for _, v6 := range []bool{false, true} {
		v.renderFamily(l, key, sandboxes, v6)
	}
	for _, s := range earlier {
		v.renderOrphan(l, unit.PodEgress.Of(key), s)
	}
	return rank
}

// renderFamily adds the flows and the conntrack effects of a Pod's addresses in one family.
func (v *view) renderFamily(l *pipeline.List, key string, sandboxes []*state.Sandbox, v6 bool) {
	usual, others := v.routesOf(key, v6).flatten(v6)
	all := others
	if usual.how != notSelected {
		all = append(routes{{exit: usual}}, others...)
	}
	for i, r := range all {
		if r.how == selected && slices.IndexFunc(all, func(o route) bool { return o.ip == r.ip }) == i {
			v.resolve(l, r.ip)
		}
	}
	for _, s := range sandboxes {
		mac, err := openflow.ParseMAC(s.MAC)
		for _, a := range s.IPs {
			if a.Addr().Is6() != v6 {
				continue
			}
			v.leavesAs(l, a.Addr(), usual, others)
			if len(all) == 0 || err != nil || !v.OFPorts.Has(s.HostIf) {
				continue // this goes with the Pod's other flows, in one bundle
			}
			from := pipeline.Leaving{Unit: unit.PodEgress.Of(key), MAC: mac, Pod: a.Addr()}
			if isSelected(usual, others) {
				v.pipeline().StrictSource(l, unit.CookieOf(from.Unit), mac, a.Addr())
			}
			for _, r := range all {
				from.To = r.to
				v.leavesBy(l, from, r.exit)
			}
		}
	}
}

// renderOrphan renders a sandbox whose Pod is gone. Its labels are not known any more, so it cannot leave the cluster
// if any Egress could have selected it: it would leave with the node's address.
func (v *view) renderOrphan(l *pipeline.List, name string, s *state.Sandbox) {
	mac, err := openflow.ParseMAC(s.MAC)
	closed := err == nil && v.OFPorts.Has(s.HostIf) && v.mayBeSelected(s.PodNamespace)
	for _, ip := range s.IPs {
		if closed {
			v.pipeline().PodEgressNone(l, name, mac, ip.Addr())
			v.pipeline().StrictSource(l, unit.CookieOf(name), mac, ip.Addr())
		}
		v.leavesAs(l, ip.Addr(), exit{}, nil)
	}
}

// mayBeSelected reports whether an Egress selects any Pods of a namespace.
func (v *view) mayBeSelected(namespace string) bool {
	set, known := v.Namespaces.Lookup(namespace)
	return slices.ContainsFunc(reads.Keys(v.Egresses.Keyed, strings.Compare), func(name string) bool {
		to := v.Egresses.Get(name).Spec.AppliedTo
		if to.NamespaceSelector == nil {
			return to.PodSelector != nil
		}
		selector, err := metav1.LabelSelectorAsSelector(to.NamespaceSelector)
		return err == nil && (!known || selector.Matches(labels.Set(set)))
	})
}

// leavesBy adds the flow that says where a Pod's traffic leaves, and with which Egress IP.
func (v *view) leavesBy(l *pipeline.List, from pipeline.Leaving, x exit) {
	p := v.pipeline()
	switch {
	case x.how == notSelected:
		p.LeaveAsNode(l, from)
	case x.how == awaited:
		p.LeaveNowhere(l, from) // a new Pod never begins with its node's address (field bug 1)
	case v.isLocal(x.ip):
		if mark := v.marks.of(x.ip); mark != 0 {
			p.LeaveHere(l, from, mark)
		} else {
			p.LeaveNowhere(l, from)
		}
	case !v.Cfg.HasTunnel():
		p.LeaveNowhere(l, from) // another node cannot be asked
	default:
		// An address that is about to come up here may still be in use on the node that had it.
		p.LeaveByHolder(l, from, x.ip)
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
		n.Term = v.Claims.Get(ip).Term
		n.Successor = v.successor(ip)
	} else if v.NodesAt.Has(ip) {
		return // the unit of that Node has it resolved
	}
	pipeline.Add(l, n, nil)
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
			best = ip
			most = w
		}
	}
	return best
}

// leavesAs adds with which address the connections of a Pod's address leave.
func (v *view) leavesAs(l *pipeline.List, ip netip.Addr, usual exit, others routes) {
	s := &conntrack.Source{
		From: ip, As: usual.ip, Mark: pipeline.MarkMask, Answered: v.Cfg.Traffic == config.Hybrid, Except: v.isExempt,
	}
	for _, r := range others {
		s.Routes = append(s.Routes, conntrack.Route{To: r.to, As: r.ip})
	}
	pipeline.Add(l, s, nil)
}
