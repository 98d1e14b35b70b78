package policy

import corev1 "k8s.io/api/core/v1"

// Access is what the policies of one direction allow between two ends.
type Access struct {
	// Possible contains Certain. For the ports between them, the input does not decide the answer.
	Certain, Possible PortSet
	// Translated is Possible as it would be without the Foreign policies.
	Translated PortSet
	// Reasons are in the order of evaluation.
	Reasons []Reason
}

// Reason is a rule that matches, or may match, some ports that no earlier rule has decided.
type Reason struct {
	Ports PortSet
	// Rule is nil if the Namespaced policies deny the ports because none of them allows them.
	Rule  *Rule
	Match Match
}

// Why returns the first rule that may match a port, and the reason that decides the port if no such rule matches.
// Both are nil if no policy has a say.
func (a Access) Why(number uint16, protocol corev1.Protocol) (open *Rule, decisive *Reason) {
	for i, r := range a.Reasons {
		switch {
		case !r.Ports.Has(number, protocol):
		case r.Match == Maybe && open == nil:
			open = r.Rule
		case r.Match == Yes && (r.Rule == nil || r.Rule.Action != Pass):
			return open, &a.Reasons[i]
		}
	}
	return open, nil
}

// Evaluate returns the ports on which the policies of a Pod let it accept connections from a peer, or connect to it.
// A subject that is nil has no policies.
func Evaluate(d Direction, subject *Pod, peer Endpoint) Access {
	if subject == nil || len(subject.Policies[d]) == 0 {
		return Access{Certain: AllPorts, Possible: AllPorts, Translated: AllPorts}
	}
	server := subject
	if d == Egress {
		server = peer.Pod
	}
	var a Access
	// A port is in each of these sets if it is there for some address of the peer, and some order of the policies.
	var allowed, denied, passed PortSet
	undecided := AllPorts
	policies := subject.Policies[d]
	var start PortSet // what is undecided before the policies of one priority, any of which may come first
	isolated := false
	for i, p := range policies {
		if i == 0 || policies[i-1].Tier != p.Tier || policies[i-1].Priority != p.Priority {
			start = undecided
		}
		left := start
		isolated = isolated || p.Isolates(d)
		for _, r := range p.Rules[d] {
			match := r.Matches(peer)
			if match == No {
				continue
			}
			ports := r.PortsAt(server).Intersect(left)
			a.Reasons = append(a.Reasons, Reason{ports, r, match})
			switch r.Action {
			case Allow:
				allowed = allowed.Union(ports)
			case Deny:
				denied = denied.Union(ports)
			case Pass:
				passed = passed.Union(ports)
			}
			if match == Yes {
				left, undecided = left.Subtract(ports), undecided.Subtract(ports)
			}
		}
		if i+1 < len(policies) && policies[i+1].Tier == p.Tier {
			continue
		}
		if p.Tier == Namespaced && isolated {
			a.Reasons = append(a.Reasons, Reason{undecided, nil, Yes})
			denied = denied.Union(undecided)
			undecided = PortSet{}
		}
		undecided = undecided.Union(passed)
		passed = PortSet{}
	}
	a.Translated = allowed.Union(undecided)
	a.Certain, a.Possible = a.Translated.Subtract(denied), a.Translated
	if policies[0].Tier == Foreign {
		a.Certain = PortSet{}
		a.Possible = AllPorts
	}
	return a
}
