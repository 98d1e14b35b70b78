package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"
)

// AddressKind identifies the form of an address expression, such as an IP literal, a Pod or a Service.
type AddressKind int

// The values of AddressKind. Each comment shows how a scenario writes that kind of address.
const (
	AddrIP       AddressKind = iota + 1 // an IP literal
	AddrExternal                        // NAME: an external host
	AddrNode                            // node/N: the node's transport address; owner/IP is short for node/owner/IP
	AddrPod                             // NS/POD
	AddrBackend                         // backend/NAME: the Pod that answered NAME
	AddrGateway                         // gateway/N: the gateway of the node's Pod network
	AddrService                         // svc/NS/NAME: the cluster IP
	AddrLB                              // lb/NS/NAME: the Service's load balancer ingress IPs
	AddrNodePort                        // nodeport/N/NS/NAME: the node's transport address and the Service's node port
	AddrEgress                          // egress/NAME: the Egress IPs in the Egress's status
)

// Address is an address expression, such as svc/default/web. The runner resolves it to IP addresses when the step runs.
type Address struct {
	Kind AddressKind
	// IP is set for AddrIP.
	IP netip.Addr
	// Node is set for AddrNode, AddrGateway and AddrNodePort.
	Node NodeRef
	// Namespace is set for AddrPod, AddrService, AddrLB and AddrNodePort.
	Namespace string
	// Name is the name of the external host, Pod, Service, Egress or connection.
	Name string
}

// Pod converts the address to a PodRef. ok is false unless the address's kind is AddrPod or AddrBackend.
func (a Address) Pod() (p PodRef, ok bool) {
	switch a.Kind {
	case AddrPod:
		return PodRef{Namespace: a.Namespace, Name: a.Name}, true
	case AddrBackend:
		return PodRef{Backend: a.Name}, true
	}
	return PodRef{}, false
}

// IsService reports whether the address belongs to a Service, so that a port can be given by name.
func (a Address) IsService() bool {
	return a.Kind == AddrService || a.Kind == AddrLB || a.Kind == AddrNodePort
}

// String returns the address as a scenario writes it, without a port.
func (a Address) String() string { return a.text(false) }

// text formats the address in scenario syntax. If beforePort is true, it puts an IPv6 address in brackets, so that
// :PORT can follow.
func (a Address) text(beforePort bool) string {
	ip := func(ip netip.Addr) string {
		if beforePort && ip.Is6() {
			return "[" + ip.String() + "]"
		}
		return ip.String()
	}
	node := a.Node.Name
	if a.Node.Owner.IsValid() {
		node = "owner/" + ip(a.Node.Owner)
	}
	switch a.Kind {
	case AddrIP:
		return ip(a.IP)
	case AddrExternal:
		return a.Name
	case AddrNode:
		return "node/" + node
	case AddrPod:
		return a.Namespace + "/" + a.Name
	case AddrBackend:
		return "backend/" + a.Name
	case AddrGateway:
		return "gateway/" + node
	case AddrService:
		return "svc/" + a.Namespace + "/" + a.Name
	case AddrLB:
		return "lb/" + a.Namespace + "/" + a.Name
	case AddrNodePort:
		return "nodeport/" + node + "/" + a.Namespace + "/" + a.Name
	case AddrEgress:
		return "egress/" + a.Name
	}
	return ""
}

// addressForms lists the ways to write an address expression, for error messages and help.
const addressForms = "an IP address, an external host, node/N, owner/IP, NS/POD, backend/NAME, gateway/N, " +
	"svc/NS/NAME, lb/NS/NAME, nodeport/N/NS/NAME, egress/NAME"

// ParseAddress parses an address expression without a port, such as svc/default/web. A namespace may be named like a
// keyword. For example, svc/web is not a valid Service address, so it is parsed as the Pod "web" in the namespace
// "svc".
func ParseAddress(s string) (Address, error) {
	a, err := parseAddress(s)
	if err != nil {
		if ns, name, podErr := parseNamespaced(s); podErr == nil {
			return Address{Kind: AddrPod, Namespace: ns, Name: name}, nil
		}
	}
	return a, err
}

func parseAddress(s string) (Address, error) {
	bad := func() (Address, error) {
		return Address{}, fmt.Errorf("found %q, allowed: %s%s", s, addressForms, variableHint(s))
	}
	if ip, err := parseIP(strings.TrimSuffix(strings.TrimPrefix(s, "["), "]")); err == nil {
		return Address{Kind: AddrIP, IP: ip}, nil
	}
	parts := strings.Split(s, "/")
	// owner/IP can appear wherever a node can, so treat it as one part.
	for i := 0; i+1 < len(parts) && i < 2; i++ {
		if parts[i] == "owner" {
			parts = slices.Concat(parts[:i], []string{parts[i] + "/" + parts[i+1]}, parts[i+2:])
		}
	}
	if strings.HasPrefix(parts[0], "owner/") {
		parts = slices.Concat([]string{"node"}, parts)
	}
	a := Address{Name: parts[len(parts)-1]}
	if len(parts) == 1 {
		if checkHostName(s) != nil {
			return bad()
		}
		a.Kind = AddrExternal
		return a, nil
	}
	form := map[string]struct {
		kind  AddressKind
		parts int
	}{
		"node": {AddrNode, 2}, "gateway": {AddrGateway, 2}, "egress": {AddrEgress, 2}, "backend": {AddrBackend, 2},
		"svc": {AddrService, 3}, "lb": {AddrLB, 3}, "nodeport": {AddrNodePort, 4},
	}
	f, ok := form[parts[0]]
	if !ok {
		f.kind = AddrPod
		f.parts = 2
	}
	if len(parts) != f.parts {
		return bad()
	}
	a.Kind = f.kind
	var err error
	switch a.Kind {
	case AddrNode, AddrGateway:
		a.Name = ""
		a.Node, err = parseNode(parts[1])
	case AddrNodePort:
		if a.Node, err = parseNode(parts[1]); err == nil {
			a.Namespace, a.Name, err = parseNamespaced(parts[2] + "/" + parts[3])
		}
	case AddrPod:
		a.Namespace, a.Name, err = parseNamespaced(s)
	case AddrService, AddrLB:
		a.Namespace, a.Name, err = parseNamespaced(parts[1] + "/" + parts[2])
	case AddrEgress:
		if len(validation.IsDNS1123Subdomain(a.Name)) > 0 {
			return bad()
		}
	case AddrBackend:
		err = checkName(a.Name)
	}
	if err != nil {
		return bad()
	}
	return a, nil
}

// Addr is ParseAddress for constant text. It panics if the text is wrong.
func Addr(s string) Address {
	a, err := ParseAddress(s)
	if err != nil {
		panic(err)
	}
	return a
}

// splitPort splits ADDRESS:PORT. Without a port, addr is s and port is empty.
func splitPort(s string) (addr, port string) {
	i := strings.LastIndexByte(s, ':')
	if i < 0 || i < strings.LastIndexByte(s, ']') {
		return s, ""
	}
	if !strings.Contains(s, "]") && strings.Contains(s[:i], ":") {
		return s, "" // an IPv6 address without brackets
	}
	return s[:i], s[i+1:]
}

// Endpoint identifies a backend that is expected to answer a connection, by its address and optionally its port.
type Endpoint struct {
	Address
	Port uint16 // 0: any
}

// String returns ADDRESS or ADDRESS:PORT.
func (e Endpoint) String() string {
	if e.Port == 0 {
		return e.Address.String()
	}
	return e.text(true) + ":" + strconv.Itoa(int(e.Port))
}

func parseEndpoint(s string) (Endpoint, error) {
	addr, port := splitPort(s)
	a, err := ParseAddress(addr)
	e := Endpoint{Address: a}
	hasEmptyPort := strings.HasSuffix(s, ":") && addr != s
	if err == nil && (port != "" || hasEmptyPort) {
		e.Port, err = parsePort(port)
	}
	return e, err
}

// The protocols of a Target.
const (
	ProtoTCP  = "tcp"
	ProtoUDP  = "udp"
	ProtoSCTP = "sctp"
	ProtoICMP = "icmp"
	ProtoHTTP = "http" // a GET to a health port
)

// Target is the destination of a connection. It is written as ADDRESS[:PORT[/PROTO]] or ADDRESS/icmp.
type Target struct {
	Address
	// Port is 0 if the scenario gives none. The default is then a Service's only port, or 8080 for other targets.
	Port uint16
	// PortName is the name of a port of a Service, given in place of Port.
	PortName string
	// Proto is tcp, udp, sctp, icmp or http. If it is empty, the default is the protocol of the Service's port, or tcp
	// for other targets.
	Proto string
}

// String returns the target as a scenario writes it.
func (t Target) String() string {
	if t.Proto == ProtoICMP {
		return t.Address.String() + "/icmp"
	}
	if t.Port == 0 && t.PortName == "" {
		return t.Address.String()
	}
	s := t.text(true) + ":" + t.PortName
	if t.PortName == "" {
		s += strconv.Itoa(int(t.Port))
	}
	if t.Proto != "" {
		s += "/" + t.Proto
	}
	return s
}

// ParseTarget parses the destination of a connection, written as ADDRESS[:PORT[/PROTO]] or ADDRESS/icmp.
func ParseTarget(s string) (Target, error) {
	if head, ok := strings.CutSuffix(s, "/"+ProtoICMP); ok {
		if a, err := ParseAddress(head); err == nil {
			return Target{Address: a, Proto: ProtoICMP}, nil
		}
	}
	addr, port := splitPort(s)
	a, err := ParseAddress(addr)
	if err != nil {
		return Target{}, fmt.Errorf("%w; then :PORT, :PORT/tcp, /udp, /sctp, /http, or /icmp", err)
	}
	t := Target{Address: a}
	if addr == s {
		return t, nil
	}
	port, proto, hasProto := strings.Cut(port, "/")
	if hasProto {
		if t.Proto, err = oneOf(proto, ProtoTCP, ProtoUDP, ProtoSCTP, ProtoHTTP); err != nil {
			return Target{}, fmt.Errorf("protocol of %s: %w", s, err)
		}
	}
	if a.IsService() && len(validation.IsValidPortName(port)) == 0 {
		t.PortName = port
		return t, nil
	}
	if t.Port, err = parsePort(port); err != nil {
		return Target{}, fmt.Errorf("port of %s: %w", s, err)
	}
	return t, nil
}

// To is ParseTarget for constant text. It panics if the text is wrong.
func To(s string) Target {
	t, err := ParseTarget(s)
	if err != nil {
		panic(err)
	}
	return t
}

// Match is the expectation that a value is one of several (KEY=A|B), or none of them (KEY!=A|B).
type Match[T fmt.Stringer] struct {
	Not bool
	Of  []T
}

// OneOf returns a Match that accepts any of the given values.
func OneOf[T fmt.Stringer](of ...T) *Match[T] { return &Match[T]{Of: of} }

// NoneOf returns a Match that rejects all of the given values.
func NoneOf[T fmt.Stringer](of ...T) *Match[T] { return &Match[T]{Not: true, Of: of} }

// String returns the listed values joined by |, such as A|B. It does not show whether the match is negated.
func (m Match[T]) String() string { return join(m.Of, "|") }

func parseMatch[T fmt.Stringer](op, s string, parse func(string) (T, error)) (*Match[T], error) {
	m := &Match[T]{Not: op == "!="}
	for w := range strings.SplitSeq(s, "|") {
		v, err := parse(w)
		if err != nil {
			return nil, err
		}
		m.Of = append(m.Of, v)
	}
	return m, nil
}
