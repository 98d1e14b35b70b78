package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/lib/spelling"
	"towtank/sim/kube/resources"
)

// NodeRef refers to a node in one of two ways. Either Name is the node's name, or Owner is an IP address that the node
// has when the step runs (written owner/IP). In some commands, Name can also be an external host or a keyword: * (all
// nodes), controller, any, none or api.
type NodeRef struct {
	Name  string
	Owner netip.Addr
}

// String returns the name, or owner/IP.
func (n NodeRef) String() string {
	if n.Owner.IsValid() {
		return "owner/" + n.Owner.String()
	}
	return n.Name
}

// IsZero reports whether no node is named.
func (n NodeRef) IsZero() bool { return n == NodeRef{} }

// Words that some commands take in place of the name of a node.
const (
	AllNodes   = "*"
	Controller = "controller" // the controller, which allocates addresses from pools
	AnyNode    = "any"        // in expect-owner: exactly one node
	NoNode     = "none"       // in expect-owner and in external's next=: no node
	API        = "api"        // in partition: the API server
)

// addressWords lists the keywords that can begin an address expression, such as svc in svc/default/web. reservedNames
// lists all keywords that checkHostName rejects as the name of a node, external host or network.
var (
	addressWords  = []string{"node", "gateway", "svc", "lb", "nodeport", "egress", "owner", "backend"}
	reservedNames = append([]string{Controller, AnyNode, NoNode, API}, addressWords...)
)

// parseNode parses a reference to a node: its name, owner/IP (the node that has that IP), or one of the given extra
// keywords.
func parseNode(s string, extra ...string) (NodeRef, error) {
	if slices.Contains(extra, s) {
		return NodeRef{Name: s}, nil
	}
	if ip, ok := strings.CutPrefix(s, "owner/"); ok {
		a, err := parseIP(strings.TrimSuffix(strings.TrimPrefix(ip, "["), "]"))
		return NodeRef{Owner: a}, err
	}
	if err := checkHostName(s); err != nil {
		allowed := "a node's name or owner/IP"
		for _, e := range extra {
			allowed += ", " + e
		}
		return NodeRef{}, fmt.Errorf("found %q, allowed: %s (%w)", truncate(s), allowed, err)
	}
	return NodeRef{Name: s}, nil
}

// checkHostName returns an error unless s is a valid name for a node, external host or network. The name must be a DNS
// subdomain, and not a keyword of the scenario language.
func checkHostName(s string) error {
	if slices.Contains(reservedNames, s) {
		return fmt.Errorf("%q is a word of the language, not a name", s)
	}
	if e := validation.IsDNS1123Subdomain(s); len(e) > 0 {
		return fmt.Errorf("%q is not a name: %s%s", truncate(s), subdomainRule, variableHint(s))
	}
	return nil
}

// These describe Kubernetes' naming rules in errors: labelRule for namespaces, and subdomainRule for most other
// objects.
const (
	labelRule     = "at most 63 lower-case letters, digits and -, with a letter or digit at both ends"
	subdomainRule = "at most 253 lower-case letters, digits, - and ., with a letter or digit at both ends"
)

// maxShownRunes is the maximum length of an invalid word in an error message.
const maxShownRunes = 60

// truncate shortens s to maxShownRunes, for an error message.
func truncate(s string) string {
	if r := []rune(s); len(r) > maxShownRunes {
		return string(r[:maxShownRunes-1]) + "…"
	}
	return s
}

// variableHint returns a hint to append to an error about the word s. If s contains a $, the hint says that no
// enclosing loop defines this variable. Otherwise the hint is empty.
func variableHint(s string) string {
	if strings.Contains(s, "$") {
		return "; no enclosing for has this variable"
	}
	return ""
}

// checkName returns an error unless s is a DNS label. That rule applies to the names of probes, connections, streams
// and namespaces.
func checkName(s string) error {
	if e := validation.IsDNS1123Label(s); len(e) > 0 {
		return fmt.Errorf("%q is not a name: %s%s", truncate(s), labelRule, variableHint(s))
	}
	return nil
}

// PodRef names a Pod: by NS/POD, or by backend/NAME as the Pod that has answered the probe or connection NAME.
type PodRef struct {
	Namespace, Name string
	Backend         string
}

// String returns NS/POD or backend/NAME.
func (p PodRef) String() string {
	if p.Backend != "" {
		return "backend/" + p.Backend
	}
	return p.Namespace + "/" + p.Name
}

// IsZero reports whether no Pod is named.
func (p PodRef) IsZero() bool { return p == PodRef{} }

func parsePod(s string) (PodRef, error) {
	if name, ok := strings.CutPrefix(s, "backend/"); ok && checkName(name) == nil {
		return PodRef{Backend: name}, nil
	}
	ns, name, err := parseNamespaced(s)
	return PodRef{Namespace: ns, Name: name}, err
}

// parseNamespaced splits NAMESPACE/NAME, and checks both halves against Kubernetes' naming rules.
func parseNamespaced(s string) (ns, name string, err error) {
	ns, name, ok := strings.Cut(s, "/")
	rule := ""
	switch {
	case !ok || ns == "" || name == "" || strings.Contains(name, "/"):
	case len(validation.IsDNS1123Label(ns)) > 0:
		rule = "; a NAMESPACE is " + labelRule
	case len(validation.IsDNS1123Subdomain(name)) > 0:
		rule = "; a NAME is " + subdomainRule
	default:
		return ns, name, nil
	}
	return "", "", fmt.Errorf("found %q, allowed: NAMESPACE/NAME%s%s", truncate(s), rule, variableHint(s))
}

// ObjectRef names a Kubernetes object. Kind is in lower case; Namespace is empty for cluster-scoped
// kinds.
type ObjectRef struct {
	Kind, Namespace, Name string
}

// String returns NS/NAME or NAME, without the kind.
func (o ObjectRef) String() string {
	if o.Namespace != "" {
		return o.Namespace + "/" + o.Name
	}
	return o.Name
}

// Kinds lists the Kubernetes kinds that a scenario can name, in lower case. watchedKinds is the subset that agents or
// the controller watch.
var (
	Kinds        = resources.Words(func(*resources.Resource) bool { return true })
	watchedKinds = resources.Words(func(r *resources.Resource) bool { return r.Watched })
)

// parseKind parses a Kubernetes kind by any name that kubectl understands, and returns its lower-case name. The kind
// must be in the allowed list.
func parseKind(s string, allowed []string) (string, error) {
	if r := resources.Named(s); r != nil && slices.Contains(allowed, r.Word()) {
		return r.Word(), nil
	}
	return "", fmt.Errorf("unknown kind %q%s allowed: %s", s, hint(s, allowed), strings.Join(allowed, ", "))
}

// parseObject parses s as the name of a Kubernetes object of the given kind. For a namespaced kind, s is
// NAMESPACE/NAME, or a bare NAME in the namespace "default".
func parseObject(kind, s string) (ObjectRef, error) {
	o := ObjectRef{Kind: kind}
	if !resources.Named(kind).Namespaced {
		if len(validation.IsDNS1123Subdomain(s)) > 0 {
			return o, fmt.Errorf("found %q, allowed: the NAME alone, as kind %s has no namespace; it is %s%s",
				truncate(s), kind, subdomainRule, variableHint(s))
		}
		o.Name = s
		return o, nil
	}
	name := s
	if len(validation.IsDNS1123Subdomain(s)) == 0 {
		name = "default/" + s
	}
	var err error
	if o.Namespace, o.Name, err = parseNamespaced(name); err != nil {
		return o, fmt.Errorf("%s: %w", kind, err)
	}
	return o, nil
}

// hint returns the middle of an error message about an unknown word. That is "; did you mean x?" if an allowed word x
// is similar, and otherwise ";". The caller appends the list of allowed words.
func hint(word string, allowed []string) string {
	if h := spelling.Hint(word, allowed); h != "" {
		return h
	}
	return ";"
}

// oneOf returns s if it is in allowed, and otherwise an error that lists the allowed words.
func oneOf(s string, allowed ...string) (string, error) {
	if slices.Contains(allowed, s) {
		return s, nil
	}
	return "", fmt.Errorf("found %q%s allowed: %s", s, hint(s, allowed), strings.Join(allowed, ", "))
}

// parseInt reads a decimal number from low to high.
func parseInt(s string, low, high int) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < low || n > high || strconv.Itoa(n) != s {
		return 0, fmt.Errorf("found %q, allowed: %d to %d%s", s, low, high, variableHint(s))
	}
	return n, nil
}

func parsePort(s string) (uint16, error) {
	n, err := parseInt(s, 1, 65535)
	return uint16(n), err
}

func parseIP(s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	if err != nil || a.Zone() != "" || a.Is4In6() {
		return netip.Addr{}, fmt.Errorf("found %q, allowed: an IP address%s", s, variableHint(s))
	}
	return a, nil
}

func parseAnyIPs(s string) ([]netip.Addr, error) {
	var out []netip.Addr
	for w := range strings.SplitSeq(s, ",") {
		a, err := parseIP(w)
		if err != nil {
			return nil, err
		}
		out = append(out, a)
	}
	return out, nil
}

// parseIPs parses a single IP address, or an IPv4 and an IPv6 address separated by a comma.
func parseIPs(s string) ([]netip.Addr, error) {
	out, err := parseAnyIPs(s)
	if len(out) > 2 || (len(out) == 2 && out[0].Is4() == out[1].Is4()) {
		return nil, fmt.Errorf("found %q, allowed: one address, or one of each family", s)
	}
	return out, err
}

func parsePrefix(s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	if err != nil || p.Masked() != p || p.Addr().Is4In6() {
		return netip.Prefix{}, fmt.Errorf("found %q, allowed: a network as 10.0.0.0/24, without host bits", s)
	}
	return p, nil
}

// maxDuration is the longest duration in a scenario. It is small enough that sums of many durations do not overflow.
const maxDuration = 1000 * time.Hour

func parseDuration(s string, low time.Duration) (time.Duration, error) {
	d, err := time.ParseDuration(s)
	if err != nil || d < low || d > maxDuration {
		return 0, fmt.Errorf("found %q, allowed: a duration as 100ms, 30s or 5m, from %s to %s%s", s, low, maxDuration,
			variableHint(s))
	}
	return d, nil
}

// formatDuration formats d with a single unit. It uses seconds for whole seconds up to 600, and otherwise the largest
// of h, m, s, ms and ns that is exact.
func formatDuration(d time.Duration) string {
	switch {
	case d == 0:
		return "0s"
	case d%time.Second == 0 && d.Abs() <= 600*time.Second:
		return fmt.Sprintf("%ds", d/time.Second)
	case d%time.Hour == 0:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d%time.Minute == 0:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d%time.Second == 0:
		return fmt.Sprintf("%ds", d/time.Second)
	case d%time.Millisecond == 0:
		return fmt.Sprintf("%dms", d/time.Millisecond)
	}
	return fmt.Sprintf("%dns", d.Nanoseconds())
}

// PortProto is a port and protocol that a process listens on.
type PortProto struct {
	Port  uint16
	Proto string // tcp, udp, sctp
}

// String returns PORT/PROTO, such as 8080/tcp.
func (p PortProto) String() string { return fmt.Sprintf("%d/%s", p.Port, p.Proto) }

// parseServe parses a list such as 8080/tcp,8080/udp, and rejects duplicates.
func parseServe(s string) ([]PortProto, error) {
	var out []PortProto
	for w := range strings.SplitSeq(s, ",") {
		port, proto, found := strings.Cut(w, "/")
		n, err := parsePort(port)
		if err == nil && !found {
			return nil, fmt.Errorf("found %q, allowed: PORT/PROTO; did you mean %s/tcp?", w, w)
		}
		if err == nil {
			proto, err = oneOf(proto, "tcp", "udp", "sctp")
		}
		if err != nil {
			return nil, fmt.Errorf("found %q, allowed: PORT/PROTO as 8080/tcp or 53/udp: %w", w, err)
		}
		if pp := (PortProto{n, proto}); !slices.Contains(out, pp) {
			out = append(out, pp)
		} else {
			return nil, fmt.Errorf("found %s twice", pp)
		}
	}
	return out, nil
}

// KeyValue is a key with its value, such as a label, a cluster option, or a header field of an injected packet.
type KeyValue struct{ Key, Value string }

// Bound is an expected number, exact or as an upper limit.
type Bound struct {
	N int
	// AtMost is set if N is the upper limit.
	AtMost bool
}

// Holds reports whether n satisfies the bound: n must equal b.N, or be at most b.N if b.AtMost is set.
func (b Bound) Holds(n int) bool { return n == b.N || (b.AtMost && n < b.N) }

// String returns N or <=N.
func (b Bound) String() string {
	if b.AtMost {
		return fmt.Sprintf("<=%d", b.N)
	}
	return fmt.Sprint(b.N)
}

// join formats each element of the list with its String method, and joins the results with the separator.
func join[T fmt.Stringer](list []T, separator string) string {
	words := make([]string, len(list))
	for i := range list {
		words[i] = list[i].String()
	}
	return strings.Join(words, separator)
}

// splitList splits s at commas, and parses each element with parse. It rejects duplicates.
func splitList[T comparable](s string, parse func(string) (T, error)) ([]T, error) {
	var out []T
	for w := range strings.SplitSeq(s, ",") {
		v, err := parse(w)
		if err != nil {
			return nil, err
		}
		if slices.Contains(out, v) {
			return nil, fmt.Errorf("found %q twice", w)
		}
		out = append(out, v)
	}
	return out, nil
}
