package policies

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/unit"
)

// derivePeers keeps the index e.peers up to date with the peer selectors of all policy rules. It returns a table whose
// keys are the addresses of all Pods that a policy applies to or selects as peers.
func (e *enforcer) derivePeers() reads.Keyed[netip.Prefix] {
	e.selectors.OnKey(func(text string) {
		if list := e.selectors.Peek(text); len(list) > 0 {
			e.peers.SetSelectorIn(text, list[0].Namespace, list[0].Labels, list[0].Namespaces)
		} else {
			e.peers.SetSelector(text, nil, nil)
		}
	})

	picked := reads.Over(e.Graph, map[string]*member{}, reads.Identical)
	update := func(name string) {
		m := e.members.Peek(name)
		picked.Put(name, m, m != nil && e.selectedBy.Holds(name))
	}
	e.selectedBy.OnKey(update)
	e.members.Follow(func(name string, _, _ *member, _, _ bool) { update(name) })
	return reads.Index(picked.Table, strings.Compare, func(name string, m *member, add func(netip.Prefix, string)) {
		for _, a := range m.Addresses {
			add(hostPrefix(a), name)
		}
	}).Keyed
}

// missingPeerSource returns boundary.KindPeerPod if policy rules need Pods of other nodes that have not been listed.
// In all other cases it returns "".
func (e *enforcer) missingPeerSource() string {
	if !e.awaitsPeers.Get() {
		return ""
	}
	return boundary.KindPeerPod
}

// canStartWithoutPeers reports whether the named sandbox may get its flows while the policy flows still wait for a
// watch of Pods to sync. That is safe if three conditions hold:
//
//   - No policy applies to the sandbox's Pod.
//   - No Deny or Pass rule selects the Pod as a peer.
//   - The current policy flows do not treat its address as an earlier Pod's.
//
// Rules that allow the Pod as a peer are installed when the watch has synced. Secondary interfaces may always start.
func (e *enforcer) canStartWithoutPeers(name string) bool {
	s := e.View.Sandboxes.Get(name)
	switch {
	case s == nil || !s.First():
		return true
	case e.subjectPods.Has(s.PodKey()):
		return false
	}
	for _, u := range e.clausesOfMember(localMember(s.PodKey())) {
		if u.place.Verdict != rule.Allow {
			return false
		}
	}
	return !slices.ContainsFunc(s.IPs, func(ip netip.Prefix) bool { return e.isInFlows(ip.Addr()) })
}

// isInFlows reports whether the most recently rendered policy flows treat the address a as a Pod's address. For the
// flows that an earlier agent left, it also returns true if an ipBlock consists of just this address, because the two
// kinds of flows look the same.
func (e *enforcer) isInFlows(a netip.Addr) bool {
	if e.podMatched[hostPrefix(a)] {
		return true
	}
	matches := pipeline.PolicyMatches(a)
	return slices.ContainsFunc(e.env.Store.Units(), func(name string) bool {
		kind := unit.KindOf(name)
		return (kind == unit.PodPolicy.Kind || kind == unit.PolicyTables.Kind) &&
			slices.ContainsFunc(e.env.Store.Objects(name), matches)
	})
}

func (e *enforcer) updatePodMatched(p netip.Prefix) {
	isPicked := func(h addressOwner) bool { return e.selectedBy.Has(h.name) }
	if p.IsSingleIP() && slices.ContainsFunc(e.ownersOf(p.Addr()), isPicked) {
		e.podMatched[p] = true
	} else {
		delete(e.podMatched, p)
	}
}
