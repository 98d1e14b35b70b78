package egress

import (
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/openflow"
)

// allocatePod runs before the flows of a Pod are rendered. After a restart of the agent, a Pod at first keeps
// the flows that were found on the switch. allocatePod lets those flows be replaced once the watches have delivered the
// Pod and its namespace, or once the Pod's sandboxes are gone.
func (e *egress) allocatePod(key string) {
	e.addresses.AddMarkUser(unit.PodEgress.Of(key))
	if e.restoredFlows.Has(key) {
		sandboxes := e.SandboxesOf.Get(key)
		isListed := func(s *state.Sandbox) bool { return e.IsOfItsPod(s) && e.Namespaces.Has(s.PodNamespace) }
		if len(sandboxes) == 0 || slices.ContainsFunc(sandboxes, isListed) {
			e.restoredFlows.Delete(key)
		}
	}
	e.exits.noteRendered(key)
}

func (e *egress) realisedPod(key string) {
	e.exits.update(key)
	e.noteStrict(key)
	if !e.SandboxesOf.Has(key) {
		e.addresses.RemoveMarkUser(unit.PodEgress.Of(key))
	}
}

// noteStrict records in state.View.StrictPods which addresses of a Pod must not leave the cluster with a node's
// address, because an Egress applies to them. It does nothing unless strictEgress is on.
func (e *egress) noteStrict(key string) {
	if !e.Cfg.StrictEgress || e.restoredFlows.Has(key) {
		return
	}
	var addresses []netip.Addr
	for _, s := range e.SandboxesOf.Get(key) {
		closed := !e.IsOfItsPod(s) && e.mayBeSelected(s.PodNamespace) // see renderOrphan
		for _, a := range s.IPs {
			if closed || isSelected(e.routesOf(key, a.Addr().Is6()).flatten(a.Addr().Is6())) {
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

func (e *egress) renderPod(l *pipeline.List, key string) (rank datapath.Precedence) {
	sandboxes := e.SandboxesOf.Get(key)
	if len(sandboxes) == 0 {
		return rank
	}
	rank.Age = min(0, -sandboxes[0].Age) // If two sandboxes have the same address, the newer one wins.
	if flows, restored := e.restoredFlows.Lookup(key); restored {
		for _, o := range flows { // The Pod list may predate the Pod, so keep the flows from before the start.
			pipeline.Add(l, o, nil)
		}
		return rank
	}
	// A container that has outlived its Pod does not get the Egress of a new Pod with the same name.
	var earlier []*state.Sandbox
	sandboxes = slices.DeleteFunc(slices.Clone(sandboxes), func(s *state.Sandbox) bool {
		if !e.IsOfItsPod(s) {
			earlier = append(earlier, s)
			return true
		}
		return false
	})
	for _, v6 := range []bool{false, true} {
		e.renderFamily(l, key, sandboxes, v6)
	}
	for _, s := range earlier {
		e.renderOrphan(l, unit.PodEgress.Of(key), s)
	}
	return rank
}

// renderFamily adds the Egress flows for a Pod's addresses in one IP family. It also adds the objects that flush the
// Pod's connections if they have the wrong source address.
func (e *egress) renderFamily(l *pipeline.List, key string, sandboxes []*state.Sandbox, v6 bool) {
	usual, others := e.routesOf(key, v6).flatten(v6)
	all := others
	if usual.how != notSelected {
		all = append(routes{{exit: usual}}, others...)
	}
	for i, r := range all {
		if r.how == selected && slices.IndexFunc(all, func(o route) bool { return o.ip == r.ip }) == i {
			e.resolveNeighbour(l, r.ip)
		}
	}
	for _, s := range sandboxes {
		mac, err := openflow.ParseMAC(s.MAC)
		for _, a := range s.IPs {
			if a.Addr().Is6() != v6 {
				continue
			}
			e.renderSource(l, a.Addr(), usual, others)
			if len(all) == 0 || err != nil || !e.OFPorts.Has(s.HostIf) {
				continue // These flows are installed in one bundle with the Pod's other flows.
			}
			from := pipeline.Leaving{Unit: unit.PodEgress.Of(key), MAC: mac, Pod: a.Addr()}
			if isSelected(usual, others) {
				e.pipeline().StrictSource(l, unit.CookieOf(from.Unit), mac, a.Addr())
			}
			for _, r := range all {
				from.To = r.to
				e.renderExit(l, from, r.exit)
			}
		}
	}
}

// renderOrphan adds the Egress objects for a sandbox whose Pod is gone. The Pod's labels are no longer known. So if any
// Egress could have selected the Pod, the sandbox's traffic out of the cluster is dropped. That keeps the traffic from
// leaving with the node's address.
func (e *egress) renderOrphan(l *pipeline.List, name string, s *state.Sandbox) {
	mac, err := openflow.ParseMAC(s.MAC)
	closed := err == nil && e.OFPorts.Has(s.HostIf) && e.mayBeSelected(s.PodNamespace)
	for _, ip := range s.IPs {
		if closed {
			e.pipeline().PodEgressNone(l, name, mac, ip.Addr())
			e.pipeline().StrictSource(l, unit.CookieOf(name), mac, ip.Addr())
		}
		e.renderSource(l, ip.Addr(), exit{}, nil)
	}
}

// mayBeSelected reports whether any Egress could select Pods in namespace. An unknown namespace matches every selector.
func (e *egress) mayBeSelected(namespace string) bool {
	set, known := e.Namespaces.Lookup(namespace)
	return slices.ContainsFunc(reads.Keys(e.Egresses.Keyed, strings.Compare), func(name string) bool {
		to := e.Egresses.Get(name).Spec.AppliedTo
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
func (e *egress) renderExit(l *pipeline.List, from pipeline.Leaving, x exit) {
	p := e.pipeline()
	switch {
	case x.how == notSelected:
		p.LeaveAsNode(l, from)
	case x.how == awaited:
		p.LeaveNowhere(l, from) // A new Pod must never start out with its node's address.
	case e.addresses.IsLocal(x.ip):
		if mark := e.addresses.MarkOf(x.ip); mark != 0 {
			p.LeaveHere(l, from, mark)
		} else {
			p.LeaveNowhere(l, from)
		}
	case !e.Cfg.HasTunnel():
		p.LeaveNowhere(l, from) // The holder cannot be reached.
	default:
		// An address that is about to come up here may still be in use on the node that had it.
		p.LeaveByHolder(l, from, x.ip)
	}
}

// resolveNeighbour adds an object that makes the agent resolve the MAC address of an Egress IP on another node, before
// any traffic needs it. Only tunnels on the userspace datapath need this.
func (e *egress) resolveNeighbour(l *pipeline.List, ip netip.Addr) {
	if e.InKernel() || !e.Cfg.HasTunnel() || e.addresses.IsLocal(ip) {
		return
	}
	if n, isNeeded := e.addresses.TunnelNeighbour(ip); isNeeded {
		pipeline.Add(l, n, nil)
	}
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
func (e *egress) renderSource(l *pipeline.List, ip netip.Addr, defaultExit exit, exceptions routes) {
	s := &conntrack.Source{
		From: ip, As: defaultExit.ip, Mark: pipeline.MarkMask, Answered: e.Cfg.TrafficMode == config.Hybrid,
		Except: e.isExempt,
	}
	for _, r := range exceptions {
		s.Routes = append(s.Routes, conntrack.Route{To: r.to, As: r.ip})
	}
	pipeline.Add(l, s, nil)
}
