package policy

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/apimachinery/pkg/util/validation"
)

// Origin identifies a Cilium or Calico policy, and has the facts about its cluster that the translation needs.
type Origin struct {
	// Namespace is "" for a cluster-wide policy.
	ID, Namespace string
	// UnknownLabels are the keys of labels whose real values the simulation does not have.
	UnknownLabels []string
	// HasAPIAddress is set if the API server is tested at its real address, which may look like any outside host.
	HasAPIAddress bool
	// HasNetworkSets is set if Calico's selectors may also match networks and nodes.
	HasNetworkSets bool
}

func (o Origin) policy(subject *Selector, priority int32) *Policy {
	return &Policy{ID: o.ID, Name: o.ID, Tier: Namespaced, Priority: priority, Computed: true, Subject: subject}
}

// addAPIServer adds the API server to the peers of a rule.
func (o Origin) addAPIServer(r *Rule) {
	r.APIServer = true
	r.MayMatch = max(r.MayMatch, Machines)
	if o.HasAPIAddress {
		r.MayMatch = max(r.MayMatch, NonPods)
	}
}

// decodeStrict decodes the JSON in data into the given value. It reports whether that succeeded without unknown fields.
func decodeStrict(data []byte, into any) bool {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	return decoder.Decode(into) == nil
}

// labelTerm is a condition on a label of a Pod or of its namespace.
type labelTerm struct {
	ofNamespace bool
	key         string
	op          selection.Operator
	values      []string
}

// selector returns a Selector for the Pods in the given namespace that meet all the given label conditions. An empty
// namespace means any namespace. It returns nil if a condition is invalid, or uses a label whose real value is unknown
// (o.UnknownLabels).
func (o Origin) selector(namespace string, terms []labelTerm) *Selector {
	namespaces := labels.NewSelector()
	pods := labels.NewSelector()
	for _, t := range terms {
		switch r, err := labels.NewRequirement(t.key, t.op, t.values); {
		case err != nil, slices.Contains(o.UnknownLabels, t.key):
			return nil
		case t.ofNamespace:
			namespaces = namespaces.Add(*r)
		default:
			pods = pods.Add(*r)
		}
	}
	if namespace != "" && namespaces.Empty() {
		return NewSelector(namespace, nil, pods)
	} else if namespace != "" {
		inNamespace := labelTerm{true, corev1.LabelMetadataName, selection.In, []string{namespace}}
		return o.selector("", append(terms, inNamespace))
	}
	return NewSelector("", namespaces, pods)
}

// addPorts adds one port or one port range to the rule, and reports whether the ports and the protocol are valid. For a
// range, firstPort and lastPort are its bounds. For a single port, firstPort is a port number or a port name, and
// lastPort is "".
func (r *Rule) addPorts(protocol, firstPort, lastPort string) bool {
	from, err := strconv.ParseUint(firstPort, 10, 16)
	to, otherErr := strconv.ParseUint(cmp.Or(lastPort, firstPort), 10, 16)
	ports := PortRange{Protocol: corev1.Protocol(protocol), First: uint16(from), Last: uint16(to)}
	if lastPort == "" && len(validation.IsValidPortName(firstPort)) == 0 {
		ports.Name = firstPort
	} else if err != nil || otherErr != nil || from == 0 || from > to {
		return false
	}
	r.Ports = append(r.Ports, ports)
	return slices.Contains(protocolsWithPorts, protocol)
}

var protocolsWithPorts = []string{"TCP", "UDP", "SCTP"}

// addComputed appends rule r, translated from Cilium or Calico, to the policy's rules for direction d. The rule gets
// the given action and CIDR blocks. A nil r represents a rule that could not be translated, and that may therefore
// match any connection.
func (p *Policy) addComputed(d Direction, action Action, r *Rule, blocks []Block) {
	if r == nil {
		r = &Rule{MayMatch: Anybody}
	}
	// Network plugins differ in whether an outside client keeps its address or is masqueraded to a node's address.
	if d == Ingress && (blocks != nil || r.MayMatch > Nobody) {
		r.dependsOnMasquerade = r.MayMatch < NonPods
		r.MayMatch = max(r.MayMatch, NonPods)
	}
	r.Action = action
	p.add(d, r, blocks)
}
