package suggest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/replay"
)

// policy is a NetworkPolicy that isolates its Pods in both directions.
type policy struct {
	name    string
	subject selector
	rules   [2][]rule // ingress and egress
}

// rule is an ingress or egress rule of a suggested policy. It allows each of its peers, which are Pods and networks, on
// each of its ports. A rule without peers allows anyone, and a rule without ports allows all ports.
type rule struct {
	pods     []selector
	networks []replay.Peer
	ports    []replay.Port
}

// String returns the rule's YAML on one line. It is used as a key to find equal rules.
func (r rule) String() string { return strings.Join(r.yaml("", "peers"), " ") }

// entry is one peer and one port range that a suggested policy must allow. Entries are later combined into rules.
type entry struct {
	peer replay.Peer
	port replay.Port
}

const (
	ingress = iota
	egress
)

const namePrefix = "towtank-"

// policiesFor returns the NetworkPolicies that allow the needed connections, except those to domain names. Each
// namespace gets a default-deny policy with the egress rules that all its Pods need. Each workload that needs more is
// selected by a further policy.
func policiesFor(needs *replay.Needs, s *selectorChooser) (out []policy) {
	for _, namespace := range needs.Namespaces {
		var common []entry
		var subjects []*replay.Workload
		own := map[*replay.Workload]*[2][]entry{}
		note := func(w *replay.Workload, direction int, e entry) {
			if w == nil || w.Namespace != namespace {
				return
			}
			if own[w] == nil {
				own[w], subjects = &[2][]entry{}, append(subjects, w)
			}
			own[w][direction] = append(own[w][direction], e)
		}
		for _, need := range needs.List {
			if need.To.Domain != "" {
				continue // see domains.go
			}
			if need.From.Namespace == namespace {
				common = append(common, entry{need.To, need.Port})
			}
			note(need.To.Workload, ingress, entry{need.From, need.Port})
			note(need.From.Workload, egress, entry{need.To, need.Port})
		}
		base := policy{name: namePrefix + "default-deny", subject: selector{namespace: namespace}}
		base.rules[egress] = s.rules(common, nil)
		rules := map[*replay.Workload][2][]rule{}
		for _, w := range subjects {
			rules[w] = [2][]rule{s.rules(own[w][ingress], nil), s.rules(own[w][egress], common)}
		}
		slices.SortStableFunc(subjects, func(a, b *replay.Workload) int { return cmp.Compare(a.Name, b.Name) })
		out = append(out, s.policies(base, subjects, rules)...)
	}
	return out
}

// policies returns the policies of one namespace. The first is base, the namespace's default-deny policy. It is
// followed by a policy for each workload in subjects, with the ingress and egress rules that the map rules has for the
// workload. Workloads with the same rules and the same selector share a policy. A workload without rules gets no
// policy.
func (s *selectorChooser) policies(
	base policy, subjects []*replay.Workload, rules map[*replay.Workload][2][]rule,
) []policy {
	out := []policy{base}
	alike := map[string][]*replay.Workload{}
	for _, w := range subjects {
		key := fmt.Sprint(rules[w])
		alike[key] = append(alike[key], w)
	}
	names := map[string]bool{base.name: true}
	written := map[string]bool{}
	for _, w := range subjects {
		key := fmt.Sprint(rules[w])
		p := policy{rules: rules[w]}
		p.subject, _ = s.selectorFor(w, alike[key])
		key += p.subject.String()
		if written[key] || len(p.rules[ingress])+len(p.rules[egress]) == 0 {
			continue
		}
		const maxNameLength = 200 // a Kubernetes name may have 253 characters in all
		name := namePrefix + strings.TrimRight(w.Name[:min(len(w.Name), maxNameLength)], "-.")
		p.name = name
		for i := 2; names[p.name]; i++ {
			p.name = fmt.Sprint(name, "-", i)
		}
		names[p.name] = true
		written[key] = true
		out = append(out, p)
	}
	return out
}

// covers reports whether e allows every connection that the parameter other allows. Each of the two is a peer with a
// port range. covers may return false although the answer is yes: for example, it does not recognise that a namespace
// includes the workloads in it.
func (e entry) covers(other entry) bool {
	a := e.peer
	b := other.peer
	sameWorkload := a.Workload != nil && a.Workload == b.Workload
	sameNamespace := a.Namespace != "" && a.Namespace == b.Namespace
	coversNetwork := a.Network.IsValid() && b.Network.IsValid() && a.Network.Bits() <= b.Network.Bits() &&
		a.Network.Contains(b.Network.Addr()) && !slices.ContainsFunc(a.Except, b.Network.Overlaps)
	coversPeer := a.IsAnyone() || sameWorkload || sameNamespace || coversNetwork
	p := e.port
	q := other.port
	coversRange := p.Protocol == q.Protocol && p.Name == q.Name && p.First <= q.First && q.Last <= p.Last
	return coversPeer && (p.Protocol == "" || coversRange)
}

// rules combines entries, each a peer with a port range, into a short list of policy rules. It drops an entry if
// another one in entries or in alreadyAllowed allows all its connections. Peers share a rule only if they have the same
// ports, so that no peer gains a port.
func (s *selectorChooser) rules(entries, alreadyAllowed []entry) (out []rule) {
	var kept []entry
	for _, e := range entries {
		covers := func(other entry) bool { return other.covers(e) }
		if !slices.ContainsFunc(alreadyAllowed, covers) && !slices.ContainsFunc(kept, covers) {
			kept = append(slices.DeleteFunc(kept, e.covers), e)
		}
	}
	slices.SortStableFunc(kept, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.port.First, b.port.First), cmp.Compare(a.port.Name, b.port.Name),
			cmp.Compare(a.port.Protocol, b.port.Protocol), a.peer.Network.Addr().Compare(b.peer.Network.Addr()),
			cmp.Compare(a.peer.String(), b.peer.String()))
	})
	id := func(p replay.Peer) string { return fmt.Sprintf("%p %s %v", p.Workload, p, p.Except) }
	var peers []replay.Peer
	portsOf := map[string][]replay.Port{}
	for _, e := range kept {
		if portsOf[id(e.peer)] == nil {
			peers = append(peers, e.peer)
		}
		portsOf[id(e.peer)] = append(portsOf[id(e.peer)], e.port)
	}
	for len(peers) > 0 {
		var together, rest []replay.Peer
		ports := portsOf[id(peers[0])]
		for _, p := range peers {
			if slices.Equal(portsOf[id(p)], ports) {
				together = append(together, p)
			} else {
				rest = append(rest, p)
			}
		}
		out = append(out, s.rule(together, ports))
		peers = rest
	}
	return out
}

// rule returns one policy rule that allows the given peers on the given ports. If a peer stands for every Pod and
// address (Peer.IsAnyone), the rule lists no peers, which means the same in a NetworkPolicy. Such a peer must be the
// only element of peers.
func (s *selectorChooser) rule(peers []replay.Peer, ports []replay.Port) (out rule) {
	if ports[0].Protocol != "" {
		out.ports = ports
	}
	var group []*replay.Workload
	for _, p := range peers {
		group = append(group, p.Workload)
	}
	for _, p := range peers {
		pods := selector{namespace: p.Namespace}
		if p.Workload != nil {
			pods, _ = s.selectorFor(p.Workload, group)
		}
		switch {
		case p.Network.IsValid():
			out.networks = append(out.networks, p)
		case p.IsAnyone():
		case !slices.ContainsFunc(out.pods, func(other selector) bool { return other.String() == pods.String() }):
			out.pods = append(out.pods, pods)
		}
	}
	return out
}
