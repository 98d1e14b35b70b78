package egress

import (
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/announce"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// allocatePod records that a Pod may have Egress flows on this node. After a restart of the agent, a Pod at first keeps
// the flows that were found on the switch. allocatePod lets those flows be replaced once the watches have delivered the
// Pod and its namespace, or once the Pod's sandboxes are gone.
func (e *Egress) allocatePod(key string) {
	v := e.view
	e.pods[key] = true
	if v.restoredFlows.Has(key) {
		sandboxes := v.SandboxesOf.Get(key)
		isListed := func(s *state.Sandbox) bool { return v.IsOfItsPod(s) && v.Namespaces.Has(s.PodNamespace) }
		if len(sandboxes) == 0 || slices.ContainsFunc(sandboxes, isListed) {
			v.restoredFlows.Delete(key)
		}
	}
	e.exits.noteRendered(key)
}

func (e *Egress) realisedPod(key string) {
	e.exits.update(key)
	e.noteStrict(key)
	if !e.view.SandboxesOf.Has(key) {
		delete(e.pods, key)
	}
}

// noteStrict records in state.View.StrictPods which addresses of a Pod must not leave the cluster with a node's
// address, because an Egress applies to them. It does nothing unless strictEgress is on.
func (e *Egress) noteStrict(key string) {
	v := e.view
	if !v.Cfg.StrictEgress || v.restoredFlows.Has(key) {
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
	if strict := e.env.StrictPods; len(addresses) > 0 {
		strict.Set(key, addresses)
	} else {
		strict.Delete(key)
	}
}

// isSelected reports whether an Egress applies to any destination of a Pod. The arguments are the Pod's default way out
// of the cluster and the exceptions to it, as routes.flatten returns them.
func isSelected(defaultExit exit, exceptions routes) bool {
	return defaultExit.how != notSelected ||
		slices.ContainsFunc(exceptions, func(r route) bool { return r.how != notSelected })
}

func (v *view) renderPod(l *pipeline.List, key string) (rank datapath.Precedence) {
	sandboxes := v.SandboxesOf.Get(key)
	if len(sandboxes) == 0 {
		return rank
	}
	rank.Age = min(0, -sandboxes[0].Age) // If two sandboxes have the same address, the newer one wins.
	if flows, restored := v.restoredFlows.Lookup(key); restored {
		for _, o := range flows { // The Pod list may predate the Pod, so keep the flows from before the start.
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

// renderFamily adds the Egress flows for a Pod's addresses in one IP family. It also adds the objects that flush the
// Pod's connections if they have the wrong source address.
func (v *view) renderFamily(l *pipeline.List, key string, sandboxes []*state.Sandbox, v6 bool) {
	usual, others := v.routesOf(key, v6).flatten(v6)
	all := others
	if usual.how != notSelected {
		all = append(routes{{exit: usual}}, others...)
	}
	for i, r := range all {
		if r.how == selected && slices.IndexFunc(all, func(o route) bool { return o.ip == r.ip }) == i {
			v.resolveNeighbour(l, r.ip)
		}
	}
	for _, s := range sandboxes {
		mac, err := openflow.ParseMAC(s.MAC)
		for _, a := range s.IPs {
			if a.Addr().Is6() != v6 {
				continue
			}
			v.renderSource(l, a.Addr(), usual, others)
			if len(all) == 0 || err != nil || !v.OFPorts.Has(s.HostIf) {
				continue // These flows are installed in one bundle with the Pod's other flows.
			}
			from := pipeline.Leaving{Unit: unit.PodEgress.Of(key), MAC: mac, Pod: a.Addr()}
			if isSelected(usual, others) {
				v.pipeline().StrictSource(l, unit.CookieOf(from.Unit), mac, a.Addr())
			}
			for _, r := range all {
				from.To = r.to
				v.renderExit(l, from, r.exit)
			}
		}
	}
}

// renderOrphan adds the Egress objects for a sandbox whose Pod is gone. The Pod's labels are no longer known. So if any
// Egress could have selected the Pod, the sandbox's traffic out of the cluster is dropped. That keeps the traffic from
// leaving with the node's address.
func (v *view) renderOrphan(l *pipeline.List, name string, s *state.Sandbox) {
	mac, err := openflow.ParseMAC(s.MAC)
	closed := err == nil && v.OFPorts.Has(s.HostIf) && v.mayBeSelected(s.PodNamespace)
	for _, ip := range s.IPs {
		if closed {
			v.pipeline().PodEgressNone(l, name, mac, ip.Addr())
			v.pipeline().StrictSource(l, unit.CookieOf(name), mac, ip.Addr())
		}
		v.renderSource(l, ip.Addr(), exit{}, nil)
	}
}

// mayBeSelected reports whether any Egress could select Pods in namespace. An unknown namespace matches every selector.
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

// renderExit adds the flow for a Pod's traffic out of the cluster. Depending on the exit x, the traffic leaves with the
// node's address, leaves with an Egress IP of this node, is tunnelled to the node that holds the Egress IP, or is
// dropped.
func (v *view) renderExit(l *pipeline.List, from pipeline.Leaving, x exit) {
	p := v.pipeline()
	switch {
	case x.how == notSelected:
		p.LeaveAsNode(l, from)
	case x.how == awaited:
		p.LeaveNowhere(l, from) // A new Pod must never start out with its node's address.
	case v.isLocal(x.ip):
		if mark := v.marks.of(x.ip); mark != 0 {
			p.LeaveHere(l, from, mark)
		} else {
			p.LeaveNowhere(l, from)
		}
	case !v.Cfg.HasTunnel():
		p.LeaveNowhere(l, from) // The holder cannot be reached.
	default:
		// An address that is about to come up here may still be in use on the node that had it.
		p.LeaveByHolder(l, from, x.ip)
	}
}

// resolveNeighbour adds an object that makes the agent resolve the MAC address of an Egress IP on another node, before
// any traffic needs it. Only tunnels on the userspace datapath need this.
func (v *view) resolveNeighbour(l *pipeline.List, ip netip.Addr) {
	if v.InKernel() || !v.Cfg.HasTunnel() || v.isLocal(ip) {
		return
	}
	n := announce.TunnelNeighbour{IP: ip}
	if nodes := v.reportedHolders(ip); len(nodes) > 0 {
		n.Node = nodes[0]
		n.Away = !v.IsAlive(nodes[0])
		n.Contested = v.conflicts.Get().contested
		n.Term = v.Claims.Get(ip).Term
		n.Successor = v.successor(ip)
	} else if v.NodesAt.Has(ip) {
		return // The unit of that Node resolves the address.
	}
	pipeline.Add(l, n, nil)
}

// sourceFor picks one of the given addresses as the source address of the Pod with the given key. It uses a rendezvous
// hash, so the Pod keeps its address as long as the list is unchanged. It returns the zero Addr if the list has no
// address of the IP family.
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

// renderSource adds an object that declares which source address the connections from the Pod address ip must leave
// with. Conntrack entries that disagree are flushed. The argument defaultExit gives the default source address. The
// argument exceptions lists the destinations that need a different one.
func (v *view) renderSource(l *pipeline.List, ip netip.Addr, defaultExit exit, exceptions routes) {
	s := &conntrack.Source{
		From: ip, As: defaultExit.ip, Mark: pipeline.MarkMask, Answered: v.Cfg.TrafficMode == config.Hybrid,
		Except: v.isExempt,
	}
	for _, r := range exceptions {
		s.Routes = append(s.Routes, conntrack.Route{To: r.to, As: r.ip})
	}
	pipeline.Add(l, s, nil)
}
