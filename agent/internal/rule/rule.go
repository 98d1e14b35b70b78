// Package rule turns NetworkPolicies and ClusterNetworkPolicies into one form. A rule matches a connection if one of
// its subjects, one of its peers and one of its ports do.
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

// Direction is that of a connection, as its subject sees it. A node judges egress first.
type Direction uint8

// The directions.
const (
	Egress Direction = iota
	Ingress
)

func (d Direction) String() string { return [...]string{"egress", "ingress"}[d] }

// Tier is a part of the rules of a direction. The first tier with a verdict decides.
type Tier uint8

// The tiers, in their order.
const (
	Admin Tier = iota
	Namespaced
	Baseline
)

// Verdict is what a rule does with a connection that it matches.
type Verdict uint8

// The verdicts. Pass leaves the connection to the next tier.
const (
	Deny Verdict = iota
	Pass
	Allow
)

// Place is where a rule is among the others. All rules of one place have one verdict, so their order does not matter.
type Place struct {
	Direction Direction
	Tier      Tier
	Rank      uint16 // the lowest first, 0 to LastRank
	Verdict   Verdict
}

// Compare orders places as a connection meets them.
func (p Place) Compare(o Place) int {
	return cmp.Or(cmp.Compare(p.Direction, o.Direction), cmp.Compare(p.Tier, o.Tier), cmp.Compare(p.Rank, o.Rank))
}

// Policy is a policy of either kind.
type Policy struct {
	// Isolates is set for the directions in which its subjects have only what some NetworkPolicy allows.
	Isolates [2]bool
	Rules    []Rule
	// Faults say what of it cannot be done, and what is done instead.
	Faults []string
	// TooLarge is set if its ipBlocks need more than MostFlows flows. Rules is incomplete then.
	TooLarge bool
}

// Rule is one rule of a policy. Those that can match nothing are left out.
type Rule struct {
	Place
	// Name is its path in the policy's spec: ingress[0].
	Name string
	// Merged is how many later rules with the same peers have given their ports to this one.
	Merged int

	// Peers. With none of these it matches every address.
	Pods     []Selector
	Networks []netip.Prefix
	Nodes    []Selector
	Domains  []string // in lower case, without the final dot

	// Ports. With neither it matches every protocol.
	Ports []Ports
	Names []PortName
}

// AnyPeer reports whether it matches every address.
func (r *Rule) AnyPeer() bool { return len(r.Pods)+len(r.Networks)+len(r.Nodes)+len(r.Domains) == 0 }

// AnyPort reports whether it matches every protocol and port.
func (r *Rule) AnyPort() bool { return len(r.Ports)+len(r.Names) == 0 }

// String says what a connection needs to match: "ingress[0]: from Pods app=web in namespace shop, TCP 80".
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

// joinAlternatives lists the first few alternatives.
func joinAlternatives(list []string) string {
	const maxShown = 4
	if len(list) > maxShown {
		list = append(list[:maxShown:maxShown], fmt.Sprintf("%d more", len(list)-maxShown))
	}
	return strings.Join(list, " or ")
}

// Selector picks Pods, or Nodes.
type Selector struct {
	// Text is the same for selectors that are the same.
	Text string
	// Namespace, if set, is the only one that Pods are picked from.
	Namespace          string
	Labels, Namespaces *metav1.LabelSelector // Namespaces is nil if they do not matter
}

// AllPods picks every Pod.
var AllPods = Selector{Text: "Pods", Labels: &metav1.LabelSelector{}}

// podSelector returns a selector of Pods. Either label selector may be nil.
func podSelector(namespace string, labels, namespaces *metav1.LabelSelector) (Selector, error) {
	s, err := newSelector("Pods", labels)
	if err != nil {
		return s, err
	}
	in, err := newSelector("namespaces", namespaces)
	switch {
	case namespaces == nil:
		s.Namespace = namespace
		s.Text = s.Text + " in namespace " + namespace
	case in.Text != "namespaces":
		s.Namespaces = namespaces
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

// Ports are those from First to Last of a protocol.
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

// Masked splits the ports into the fewest ranges that each are a value and a mask.
func (p Ports) Masked() (list []Ports) {
	for first := uint32(p.First); first <= uint32(p.Last); {
		size := uint32(1) << min(bits.TrailingZeros32(first), bits.Len32(uint32(p.Last)-first+1)-1)
		list = append(list, Ports{p.Proto, uint16(first), uint16(first + size - 1)})
		first += size
	}
	return list
}

// PortName is the port that has a name in the Pod that is called. Proto 0 stands for the protocol that it has there.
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

// Protocol returns the number of a protocol of the API, whose default is TCP; 0 if it is none.
func Protocol(name corev1.Protocol) uint8 {
	for _, p := range protocols {
		if p.name == cmp.Or(name, corev1.ProtocolTCP) {
			return p.number
		}
	}
	return 0
}

// ProtocolName is the inverse of Protocol, "" for another number.
func ProtocolName(number uint8) string {
	for _, p := range protocols {
		if p.number == number {
			return string(p.name)
		}
	}
	return ""
}

// appendExcluding appends to a list the fewest networks that have the addresses of p which no exception has. It stops when the
// list is longer than MostFlows: one exception can need 128 networks.
func appendExcluding(list []netip.Prefix, p netip.Prefix, except []netip.Prefix) []netip.Prefix {
	except = slices.DeleteFunc(slices.Clone(except), func(e netip.Prefix) bool { return !e.Overlaps(p) })
	switch {
	case len(list) > MostFlows, slices.ContainsFunc(except, func(e netip.Prefix) bool { return e.Bits() <= p.Bits() }):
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
