package policy

import corev1 "k8s.io/api/core/v1"

// Access is the result of Evaluate: the ports that the policies of one direction allow between a Pod and a peer.
type Access struct {
	// Certain are the ports that are definitely allowed. Possible also has the ports for which the input does not
	// decide the answer.
	Certain, Possible PortSet
	// Translated is the value that Possible would have without the untranslated (Foreign) policies.
	Translated PortSet
	// Reasons are in the order of evaluation.
	Reasons []Reason
}

// Reason is one step in the evaluation of a Pod's policies. It records that a rule matches, or may match, ports that no
// earlier rule has decided. A Reason without a rule records the ports that are denied by default.
type Reason struct {
	Ports PortSet
	// Rule is nil if the Namespaced policies deny the ports because none of them allows them.
	Rule  *Rule
	Match Match
}

// Why explains why the port with the given number and protocol is allowed or denied. The result decidingReason is the
// first entry of a.Reasons that certainly allows or denies the port. The result uncertainRule is the first earlier rule
// that covers the port, but may or may not match the other end of the connection. Each result is nil if there is none.
func (a Access) Why(number uint16, protocol corev1.Protocol) (uncertainRule *Rule, decidingReason *Reason) {
	for i, r := range a.Reasons {
		switch {
		case !r.Ports.Has(number, protocol):
		case r.Match == Maybe && uncertainRule == nil:
			uncertainRule = r.Rule
		case r.Match == Yes && (r.Rule == nil || r.Rule.Action != Pass):
			return uncertainRule, &a.Reasons[i]
		}
	}
	return uncertainRule, nil
}

// Evaluate returns the ports on which the policies of the subject Pod allow connections with the given peer. The peer
// is the client if d is Ingress, and the server if d is Egress. A nil subject has no policies, so all ports are
// allowed.
func Evaluate(d Direction, subject *Pod, peer Endpoint) Access {
	if subject == nil || len(subject.Policies[d]) == 0 {
		return Access{Certain: AllPorts, Possible: AllPorts, Translated: AllPorts}
	}
	server := subject
	if d == Egress {
		server = peer.Pod
	}
	var a Access
	// A port is in one of these sets if that holds for at least one possible address of the peer and one possible order
	// of the policies.
	var allowed, denied, passed PortSet
	undecided := AllPorts
	policies := subject.Policies[d]
	var start PortSet // the ports undecided before the policies of one priority, any of which may come first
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
