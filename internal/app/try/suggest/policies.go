package suggest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/app/try/replay"
)

// policy is a NetworkPolicy that isolates its Pods in both directions.
type policy struct {
	name    string
	subject selector
	rules   [2][]rule // ingress and egress
}

// rule allows each of its peers on each of its ports. Without peers it allows anyone, and without ports all ports.
type rule struct {
	pods     []selector
	networks []replay.Peer
	ports    []replay.Port
}

// String returns the rule's YAML on one line. It is used as a key to find equal rules.
func (r rule) String() string { return strings.Join(r.yaml("", "peers"), " ") }

// entry is one peer on one port.
type entry struct {
	peer replay.Peer
	port replay.Port
}

const (
	ingress = iota
	egress
)

const namePrefix = "towtank-"

// policiesFor returns the NetworkPolicies that allow needs. Each namespace gets a default-deny policy with the egress
// rules that all its Pods need, and a policy for each workload that needs more.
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

// policies returns base followed by the policies for subjects, the workloads of one namespace. Workloads with the same
// rules and the same selector share a policy, and a workload without rules gets none.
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

// covers reports whether e allows every connection that other allows.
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

// rules returns a short list of rules that allows exactly entries. It skips an entry that another entry or
// alreadyAllowed covers. Peers share a rule only if they have the same ports.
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

// rule returns the rule that allows peers on ports. If the peer "anyone" occurs, it is the only peer, because rules has
// removed the entries that it covers.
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
