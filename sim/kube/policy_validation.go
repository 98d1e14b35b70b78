package kube

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/utils/ptr"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/lib/manifest"
)

// admitPolicy fills in the defaults of a NetworkPolicy and validates it.
func admitPolicy(s *networkingv1.NetworkPolicySpec, p *problems) {
	if len(s.PolicyTypes) == 0 {
		s.PolicyTypes = []networkingv1.PolicyType{networkingv1.PolicyTypeIngress}
		if len(s.Egress) > 0 {
			s.PolicyTypes = append(s.PolicyTypes, networkingv1.PolicyTypeEgress)
		}
	}
	validateLabelSelector(p, "spec.podSelector", &s.PodSelector)
	for i, r := range s.Ingress {
		admitPolicyRule(p, fmt.Sprintf("spec.ingress[%d]", i), "from", r.From, r.Ports)
	}
	for i, r := range s.Egress {
		admitPolicyRule(p, fmt.Sprintf("spec.egress[%d]", i), "to", r.To, r.Ports)
	}
	if len(s.PolicyTypes) > 2 {
		p.addf("spec.policyTypes", "found %d types, allowed: at most 2", len(s.PolicyTypes))
		return
	}
	for i, t := range s.PolicyTypes {
		oneOf(p, fmt.Sprintf("spec.policyTypes[%d]", i), t, networkingv1.PolicyTypeIngress,
			networkingv1.PolicyTypeEgress)
	}
}

func admitPolicyRule(p *problems, rule, list string, peers []networkingv1.NetworkPolicyPeer,
	ports []networkingv1.NetworkPolicyPort) {
	for i := range ports {
		admitPolicyPort(p, fmt.Sprintf("%s.ports[%d]", rule, i), &ports[i])
	}
	for i, peer := range peers {
		at := fmt.Sprintf("%s.%s[%d]", rule, list, i)
		validateLabelSelector(p, at+".podSelector", peer.PodSelector)
		validateLabelSelector(p, at+".namespaceSelector", peer.NamespaceSelector)
		selects := peer.PodSelector != nil || peer.NamespaceSelector != nil
		switch {
		case peer.IPBlock == nil && !selects:
			p.addf(at, "found an empty peer, allowed: podSelector, namespaceSelector, both, or ipBlock")
		case peer.IPBlock != nil && selects:
			p.addf(at, "found ipBlock beside a selector, allowed: each as a peer of its own")
		}
		if peer.IPBlock != nil {
			validateIPBlock(p, at+".ipBlock", peer.IPBlock)
		}
	}
}

func admitPolicyPort(p *problems, at string, port *networkingv1.NetworkPolicyPort) {
	port.Protocol = new(ptr.Deref(port.Protocol, corev1.ProtocolTCP))
	oneOf(p, at+".protocol", *port.Protocol, corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP)
	named := port.Port != nil && port.Port.Type == intstr.String
	switch {
	case port.Port == nil:
	case !named:
		validatePortNumber(p, at+".port", port.Port.IntVal)
	case len(validation.IsValidPortName(port.Port.StrVal)) > 0:
		p.invalid(at+".port", port.Port.StrVal,
			"a number without quotes, or a name of at most 15 lower case letters, digits and -, with a letter")
	}
	switch end := port.EndPort; {
	case end == nil:
	case port.Port == nil || named:
		p.addf(at+".endPort", "found %d without a number in port, allowed: only with one", *end)
	case *end < port.Port.IntVal || *end > 65535:
		p.invalid(at+".endPort", *end, "%d, the port, to 65535", port.Port.IntVal)
	}
}

func validatePortNumber(p *problems, field string, n int32) {
	if n < 1 || n > 65535 {
		p.invalid(field, n, "1 to 65535")
	}
}

func validateIPBlock(p *problems, at string, b *networkingv1.IPBlock) {
	block, ok := parseNetwork(p, at+".cidr", b.CIDR)
	for i := 0; ok && i < len(b.Except); i++ {
		field := fmt.Sprintf("%s.except[%d]", at, i)
		except, ok := parseNetwork(p, field, b.Except[i])
		if ok && (!block.Contains(except.Addr()) || except.Bits() <= block.Bits()) {
			p.invalid(field, b.Except[i], "a smaller network inside %s", block)
		}
	}
}

// parseNetwork parses s as a CIDR. If s is invalid or has host bits set, it adds a problem and returns false.
func parseNetwork(p *problems, field, s string) (netip.Prefix, bool) {
	n, err := netip.ParsePrefix(s)
	switch {
	case s == "":
		p.addf(field, "is required")
	case err != nil || n.Addr().Is4In6():
		p.invalid(field, s, "a network as 10.0.0.0/24 or fd00::/64")
	case n != n.Masked():
		p.invalid(field, s, "a network without host bits: %s, or %s for the one address", n.Masked(),
			netip.PrefixFrom(n.Addr(), n.Addr().BitLen()))
	default:
		return n, true
	}
	return netip.Prefix{}, false
}

// These limits come from the CustomResourceDefinitions of the Network Policy API. maxAdminItems is a limit of
// AdminNetworkPolicy. The other three are limits of ClusterNetworkPolicy.
const (
	maxPolicyPriority = 1000
	maxPolicyItems    = 25  // per list
	maxAdminItems     = 100 // per list of an AdminNetworkPolicy
	maxRuleName       = 100
)

var domainName = regexp.MustCompile(
	`^(\*\.)?([a-zA-Z0-9]([-a-zA-Z0-9_]*[a-zA-Z0-9])?\.)+[a-zA-Z0-9]([-a-zA-Z0-9_]*[a-zA-Z0-9])?\.?$`)

// clusterPolicyCheck collects the results of validating a ClusterNetworkPolicy against the CRD schema from the
// experimental release channel of the Network Policy API. That schema accepts any label selector, so an invalid
// selector causes a warning instead of a rejection.
type clusterPolicyCheck struct {
	rejections, selectorWarnings problems
	maxItems                     int
}

// TranslatedAnnotation marks a ClusterNetworkPolicy that was translated from an AdminNetworkPolicy or a
// BaselineAdminNetworkPolicy. The lists in such a policy may have up to 100 items, as in the original API. Other
// ClusterNetworkPolicies are limited to 25 items per list.
const TranslatedAnnotation = "towtank/translated-from"

func checkClusterPolicy(o *policyv1beta1.ClusterNetworkPolicy) *clusterPolicyCheck {
	c := &clusterPolicyCheck{maxItems: maxPolicyItems}
	s := &o.Spec
	if o.Annotations[TranslatedAnnotation] != "" {
		c.maxItems = maxAdminItems
	}
	p := &c.rejections
	oneOf(p, "spec.tier", s.Tier, policyv1beta1.AdminTier, policyv1beta1.BaselineTier)
	if s.Priority < 0 || s.Priority > maxPolicyPriority {
		p.invalid("spec.priority", s.Priority, "0 to %d", maxPolicyPriority)
	}
	c.checkPodSelectors("spec.subject", s.Subject.Namespaces, s.Subject.Pods)
	exactlyOne(p, "spec.subject", "namespaces pods", s.Subject.Namespaces != nil, s.Subject.Pods != nil)
	c.checkListLength("spec.ingress", len(s.Ingress), 0)
	for i, r := range s.Ingress {
		rule := fmt.Sprintf("spec.ingress[%d]", i)
		c.checkRule(rule, r.Name, r.Action, r.Protocols, false)
		c.checkListLength(rule+".from", len(r.From), 1)
		for j, peer := range r.From {
			at := fmt.Sprintf("%s.from[%d]", rule, j)
			c.checkPodSelectors(at, peer.Namespaces, peer.Pods)
			exactlyOne(p, at, "namespaces pods", peer.Namespaces != nil, peer.Pods != nil)
		}
	}
	c.checkListLength("spec.egress", len(s.Egress), 0)
	for i, r := range s.Egress {
		rule := fmt.Sprintf("spec.egress[%d]", i)
		c.checkRule(rule, r.Name, r.Action, r.Protocols,
			slices.ContainsFunc(r.To, func(peer policyv1beta1.ClusterNetworkPolicyEgressPeer) bool {
				return peer.Nodes != nil || peer.Networks != nil || peer.DomainNames != nil
			}))
		c.checkListLength(rule+".to", len(r.To), 1)
		for j := range r.To {
			c.checkEgressPeer(fmt.Sprintf("%s.to[%d]", rule, j), &r.To[j])
		}
	}
	return c
}

// exactlyOne adds a problem to p unless exactly one of several alternative fields is set. The string fieldNames lists
// the fields, separated by spaces, and isSet has one boolean for each field. The problem is reported for parentPath,
// the path of their parent field.
func exactlyOne(p *problems, parentPath, fieldNames string, isSet ...bool) {
	all := strings.Fields(fieldNames)
	var found []string
	for i, name := range all {
		if isSet[i] {
			found = append(found, name)
		}
	}
	if len(found) == 1 {
		return
	}
	if found == nil {
		found = []string{"nothing"}
	}
	p.addf(parentPath, "found %s, allowed: exactly one of %s", strings.Join(found, " and "), strings.Join(all, ", "))
}

func (c *clusterPolicyCheck) checkListLength(field string, n, least int) {
	if n < least || n > c.maxItems {
		c.rejections.addf(field, "found %d items, allowed: %d to %d", n, least, c.maxItems)
	}
}

func (c *clusterPolicyCheck) checkPodSelectors(
	at string, namespaces *metav1.LabelSelector, pods *policyv1beta1.NamespacedPod,
) {
	validateLabelSelector(&c.selectorWarnings, at+".namespaces", namespaces)
	if pods != nil {
		validateLabelSelector(&c.selectorWarnings, at+".pods.namespaceSelector", &pods.NamespaceSelector)
		validateLabelSelector(&c.selectorWarnings, at+".pods.podSelector", &pods.PodSelector)
	}
}

func (c *clusterPolicyCheck) checkEgressPeer(at string, peer *policyv1beta1.ClusterNetworkPolicyEgressPeer) {
	p := &c.rejections
	c.checkPodSelectors(at, peer.Namespaces, peer.Pods)
	validateLabelSelector(&c.selectorWarnings, at+".nodes", peer.Nodes)
	exactlyOne(p, at, "namespaces pods nodes networks domainNames", peer.Namespaces != nil, peer.Pods != nil,
		peer.Nodes != nil, peer.Networks != nil, peer.DomainNames != nil)
	if peer.Networks != nil {
		c.checkListLength(at+".networks", len(peer.Networks), 1)
	}
	for i, n := range peer.Networks[:min(len(peer.Networks), c.maxItems)] {
		field := fmt.Sprintf("%s.networks[%d]", at, i)
		if _, ok := parseNetwork(p, field, string(n)); ok && slices.Contains(peer.Networks[:i], n) {
			p.addf(field, "found %q twice", n)
		}
	}
	if peer.DomainNames != nil {
		c.checkListLength(at+".domainNames", len(peer.DomainNames), 1)
	}
	for i, n := range peer.DomainNames[:min(len(peer.DomainNames), c.maxItems)] {
		field := fmt.Sprintf("%s.domainNames[%d]", at, i)
		if !domainName.MatchString(string(n)) {
			p.invalid(field, string(n), "a name as example.com or *.example.com")
		} else if slices.Contains(peer.DomainNames[:i], n) {
			p.addf(field, "found %q twice", n)
		}
	}
}

// checkRule validates the fields that ingress and egress rules share. forbidsNamedPorts is set if the rule has a peer
// that cannot have named ports: networks, nodes or domain names.
func (c *clusterPolicyCheck) checkRule(rule, name string, action policyv1beta1.ClusterNetworkPolicyRuleAction,
	protocols []policyv1beta1.ClusterNetworkPolicyProtocol, forbidsNamedPorts bool) {
	p := &c.rejections
	if n := utf8.RuneCountInString(name); n > maxRuleName {
		p.addf(rule+".name", "found %d characters, allowed: at most %d", n, maxRuleName)
	}
	oneOf(p, rule+".action", action, "Accept", "Deny", "Pass")
	if protocols != nil {
		c.checkListLength(rule+".protocols", len(protocols), 1)
	}
	for i, q := range protocols {
		at := fmt.Sprintf("%s.protocols[%d]", rule, i)
		exactlyOne(p, at, "tcp udp sctp destinationNamedPort", q.TCP != nil, q.UDP != nil, q.SCTP != nil,
			q.DestinationNamedPort != "")
		switch {
		case q.TCP != nil:
			validateDestinationPort(p, at+".tcp", q.TCP.DestinationPort)
		case q.UDP != nil:
			validateDestinationPort(p, at+".udp", q.UDP.DestinationPort)
		case q.SCTP != nil:
			validateDestinationPort(p, at+".sctp", q.SCTP.DestinationPort)
		case q.DestinationNamedPort != "" && forbidsNamedPorts:
			p.addf(at+".destinationNamedPort",
				"found %q in a rule with networks, nodes or domainNames, allowed: only with namespaces and pods",
				q.DestinationNamedPort)
		}
	}
}

func validateDestinationPort(p *problems, protocol string, port *policyv1beta1.Port) {
	at := protocol + ".destinationPort"
	switch {
	case port == nil:
		p.addf(at, "is required")
	case port.Range == nil && port.Number == 0:
		p.addf(at, "found no port, allowed: number, 1 to 65535, or range")
	case port.Range == nil:
		validatePortNumber(p, at+".number", port.Number)
	case port.Number != 0:
		exactlyOne(p, at, "number range", true, true)
	default:
		validatePortNumber(p, at+".range.start", port.Range.Start)
		validatePortNumber(p, at+".range.end", port.Range.End)
		if port.Range.Start >= port.Range.End {
			p.addf(at+".range", "found start %d and end %d, allowed: start below end", port.Range.Start,
				port.Range.End)
		}
	}
}

// missingPodSelectors returns a Problem for each "pods" field in the manifest of a ClusterNetworkPolicy that lacks a
// podSelector.
func missingPodSelectors(data []byte, doc manifest.Object) (out []Problem) {
	type peer struct {
		Pods map[string]json.RawMessage `json:"pods"`
	}
	var o struct {
		Spec struct {
			Subject         peer
			Ingress, Egress []struct{ From, To []peer }
		}
	}
	_ = json.Unmarshal(data, &o) // cannot fail: data was decoded before
	check := func(at string, p peer) {
		if s := string(p.Pods["podSelector"]); p.Pods != nil && (s == "" || s == "null") {
			out = append(out, Problem{Field: at + ".pods.podSelector", Text: "is required; {} selects all Pods",
				Line: lineOf(doc, at+".pods")})
		}
	}
	check("spec.subject", o.Spec.Subject)
	for i, r := range o.Spec.Ingress {
		for j, p := range r.From {
			check(fmt.Sprintf("spec.ingress[%d].from[%d]", i, j), p)
		}
	}
	for i, r := range o.Spec.Egress {
		for j, p := range r.To {
			check(fmt.Sprintf("spec.egress[%d].to[%d]", i, j), p)
		}
	}
	return out
}
