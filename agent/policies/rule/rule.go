// Package rule converts NetworkPolicies and ClusterNetworkPolicies to a common form. A subject is a Pod that a policy
// applies to. A rule matches a connection if one of its subjects, one of its peers and one of its ports match. Start
// with Policy and Rule.
package rule

import (
	"cmp"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/datapath/openflow"
)

// Direction is the direction of a connection, as seen from the Pod that a policy applies to. A node checks egress
// first.
type Direction uint8

// The directions of a connection: opened by the Pod (Egress), or opened to the Pod (Ingress).
const (
	Egress Direction = iota
	Ingress
)

func (d Direction) String() string { return [...]string{"egress", "ingress"}[d] }

// Tier is a stage of policy evaluation. The first tier that allows or denies a connection decides.
type Tier uint8

// The tiers of policies, in the order of evaluation. Admin and Baseline have ClusterNetworkPolicies, and Namespaced has
// NetworkPolicies.
const (
	Admin Tier = iota
	Namespaced
	Baseline
)

// Verdict is what a rule does with a connection that it matches.
type Verdict uint8

// The verdicts of a policy rule on a connection that it matches. Pass leaves the decision to the next tier.
const (
	Deny Verdict = iota
	Pass
	Allow
)

// Place is the position of a rule in the order of evaluation. All rules with the same Place have the same verdict, so
// their relative order does not matter.
type Place struct {
	Direction Direction
	Tier      Tier
	Rank      uint16 // 0 to LastRank; lower ranks are evaluated first
	Verdict   Verdict
}

// Compare orders places by evaluation order: by direction, then tier, then rank.
func (p Place) Compare(o Place) int {
	return cmp.Or(cmp.Compare(p.Direction, o.Direction), cmp.Compare(p.Tier, o.Tier), cmp.Compare(p.Rank, o.Rank))
}

// Policy is a converted NetworkPolicy or ClusterNetworkPolicy.
type Policy struct {
	// Isolates is indexed by Direction. It is set if the subjects' connections are denied unless a NetworkPolicy allows
	// them.
	Isolates [2]bool
	Rules    []Rule
	// Faults has a message for each part of the policy that cannot be enforced, which states what happens instead.
	Faults []string
	// TooLarge is set if the policy's ipBlocks alone exceed a namespace's limit on flows. Rules is then incomplete.
	TooLarge bool
}

// Rule is one rule of a Policy.
type Rule struct {
	Place
	// Name is the rule's path in the policy's spec, such as ingress[0].
	Name string
	// Merged is the number of later rules with the same peers whose ports were merged into this rule.
	Merged int

	// The peers. If all four lists are empty, the rule matches every address.
	Pods     []Selector
	Networks []netip.Prefix
	Nodes    []Selector
	Domains  []string // in lower case, without the final dot

	// The numbered and named ports. If both lists are empty, the rule matches every protocol and port.
	Ports []Ports
	Names []PortName
}

// AnyPeer reports whether the rule has no peers, and so matches every address.
func (r *Rule) AnyPeer() bool { return len(r.Pods)+len(r.Networks)+len(r.Nodes)+len(r.Domains) == 0 }

// AnyPort reports whether the rule has no ports, and so matches every protocol and port.
func (r *Rule) AnyPort() bool { return len(r.Ports)+len(r.Names) == 0 }

// String describes the rule, as in "ingress[0]: from Pods app=web in namespace shop, TCP 80".
func (r *Rule) String() string {
	var peers, ports []string
	for _, s := range r.Pods {
		peers = append(peers, s.Text)
	}
	for _, s := range r.Nodes {
		peers = append(peers, s.Text)
	}
	for _, p := range r.Networks {
		peers = append(peers, p.String())
	}
	peers = append(peers, r.Domains...)
	for _, p := range r.Ports {
		ports = append(ports, p.String())
	}
	for _, n := range r.Names {
		ports = append(ports, strings.TrimSpace(ProtocolName(n.Proto)+" port "+n.Name))
	}
	name := r.Name
	if r.Merged > 0 {
		name = fmt.Sprintf("%s and %d more with the same peers", name, r.Merged)
	}
	return fmt.Sprintf("%s: %s %s, %s", name, [...]string{"to", "from"}[r.Direction],
		cmp.Or(joinAlternatives(peers), "anywhere"), cmp.Or(joinAlternatives(ports), "any port"))
}

// joinAlternatives joins up to four items with " or ". Further items are summarised, as in "or 3 more".
func joinAlternatives(list []string) string {
	const maxShown = 4
	if len(list) > maxShown {
		list = append(list[:maxShown:maxShown], fmt.Sprintf("%d more", len(list)-maxShown))
	}
	return strings.Join(list, " or ")
}

// Selector selects Pods or Nodes by their labels.
type Selector struct {
	// Text describes the selector. Equal selectors have the same Text, so it also serves as a key.
	Text string
	// Namespace, if set, restricts the selector to the Pods of this namespace.
	Namespace          string
	Labels, Namespaces *metav1.LabelSelector // Namespaces is nil if namespace labels do not matter
}

// AllPods selects every Pod in the cluster.
var AllPods = Selector{Text: "Pods", Labels: &metav1.LabelSelector{}}

// podSelector returns a Selector for the Pods that match the given labels; nil labels match all Pods. If
// namespaceLabels is nil, the Pods must be in the given namespace. If it is not nil, they may be in any Namespace that
// matches namespaceLabels.
func podSelector(namespace string, labels, namespaceLabels *metav1.LabelSelector) (Selector, error) {
	s, err := newSelector("Pods", labels)
	if err != nil {
		return s, err
	}
	in, err := newSelector("namespaces", namespaceLabels)
	switch {
	case namespaceLabels == nil:
		s.Namespace = namespace
		s.Text = s.Text + " in namespace " + namespace
	case in.Text != "namespaces":
		s.Namespaces = namespaceLabels
		s.Text = s.Text + " in " + in.Text
	}
	return s, err
}

func newSelector(what string, labels *metav1.LabelSelector) (Selector, error) {
	labels = cmp.Or(labels, AllPods.Labels)
	parsed, err := metav1.LabelSelectorAsSelector(labels)
	if err != nil {
		return Selector{}, err
	}
	return Selector{Text: strings.TrimSpace(what + " " + parsed.String()), Labels: labels}, nil
}

// Ports is an inclusive range of ports of one protocol.
type Ports struct {
	Proto       uint8
	First, Last uint16
}

func (p Ports) String() string {
	switch {
	case p.First == 0 && p.Last == 0xffff:
		return ProtocolName(p.Proto)
	case p.First == p.Last:
		return fmt.Sprintf("%s %d", ProtocolName(p.Proto), p.First)
	}
	return fmt.Sprintf("%s %d-%d", ProtocolName(p.Proto), p.First, p.Last)
}

// Masked splits the range into the fewest subranges that can each be matched with one value and bit mask.
func (p Ports) Masked() (list []Ports) {
	for first := uint32(p.First); first <= uint32(p.Last); {
		size := uint32(1) << min(bits.TrailingZeros32(first), bits.Len32(uint32(p.Last)-first+1)-1)
		list = append(list, Ports{p.Proto, uint16(first), uint16(first + size - 1)})
		first += size
	}
	return list
}

// PortName is a named port, which is resolved in the destination Pod. Proto 0 accepts whichever protocol the Pod
// declares for the port.
type PortName struct {
	Proto uint8
	Name  string
}

var protocols = [...]struct {
	name   corev1.Protocol
	number uint8
}{
	{corev1.ProtocolTCP, openflow.ProtoTCP}, {corev1.ProtocolUDP, openflow.ProtoUDP},
	{corev1.ProtocolSCTP, openflow.ProtoSCTP},
}

// Protocol returns the IP protocol number for a Kubernetes protocol name. "" means TCP. It returns 0 for an unknown
// name.
func Protocol(name corev1.Protocol) uint8 {
	for _, p := range protocols {
		if p.name == cmp.Or(name, corev1.ProtocolTCP) {
			return p.number
		}
	}
	return 0
}

// ProtocolName returns "TCP", "UDP" or "SCTP" for an IP protocol number, and "" for any other protocol.
func ProtocolName(number uint8) string {
	for _, p := range protocols {
		if p.number == number {
			return string(p.name)
		}
	}
	return ""
}

// appendExcluding appends to the list the fewest prefixes that cover the network p without the excepted networks. It
// stops once the list is longer than MaxFlows, because one exception can need 128 prefixes.
func appendExcluding(list []netip.Prefix, p netip.Prefix, except []netip.Prefix) []netip.Prefix {
	except = slices.DeleteFunc(slices.Clone(except), func(e netip.Prefix) bool { return !e.Overlaps(p) })
	switch {
	case len(list) > MaxFlows, slices.ContainsFunc(except, func(e netip.Prefix) bool { return e.Bits() <= p.Bits() }):
		return list
	case len(except) == 0:
		return append(list, p)
	}
	bytes := p.Addr().AsSlice()
	bytes[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
	upper, _ := netip.AddrFromSlice(bytes)
	list = appendExcluding(list, netip.PrefixFrom(p.Addr(), p.Bits()+1), except)
	return appendExcluding(list, netip.PrefixFrom(upper, p.Bits()+1), except)
}

func path(d Direction, i int) string { return fmt.Sprintf("%s[%d]", d, i) }
