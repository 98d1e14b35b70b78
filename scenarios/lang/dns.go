package lang

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

// DNS is the step that sets the addresses that the scenario's DNS resolvers return for a domain name.
type DNS struct {
	Name      string
	Addresses []Address
	// TTL is the TTL of the address records. The default is 30 s.
	TTL *time.Duration
	// Aliases are the names through which CNAME records lead to the addresses.
	Aliases []DomainName
	// Pad is the number of generated filler addresses, per IP family, to put before Addresses.
	Pad int
	// Add keeps the name's existing addresses, with their TTLs, instead of replacing them.
	Add bool
}

// DomainName is a DNS name, in upper or lower case.
type DomainName string

func (n DomainName) String() string { return string(n) }

var domainName = regexp.MustCompile(`^([-\w]{1,63}\.)+[a-zA-Z][-\w]{0,62}\.?$`)

func checkDomainName(w string) error {
	if len(w) > 253 || !domainName.MatchString(w) {
		return fmt.Errorf("found %q, allowed: a domain name such as api.example.com%s", truncate(w), variableHint(w))
	}
	return nil
}

func (s DNS) String() string { return text(s) }

func (s DNS) syntax(x *syntax) Step {
	x.command("dns", "sets the addresses that resolvers return for a domain name; the name can then be a TO")
	name := word("NAME", "", &s.Name, checkDomainName)
	name.declare = func(v *nameVisitor) { v.c.domains[strings.TrimSuffix(strings.ToLower(s.Name), ".")] = true }
	addresses := listField("ADDRESS,…", "", ",", &s.Addresses,
		func(w string) ([]Address, error) { return splitList(w, ParseAddress) })
	x.arg(name, addresses.withCheck(func(v *nameVisitor) {
		for _, a := range s.Addresses {
			v.address(a)
		}
	}))
	ttl := field("ttl", "30s", &s.TTL, func(w string) (*time.Duration, error) {
		d, err := parseDuration(w, 0)
		return &d, err
	}, func(d *time.Duration) string { return formatDuration(*d) })
	aliases := listField("cname", "NAME,…", ",", &s.Aliases, func(w string) ([]DomainName, error) {
		return splitList(w, func(one string) (DomainName, error) { return DomainName(one), checkDomainName(one) })
	})
	x.options(ttl, aliases, number("pad", &s.Pad, 1, 2000), flag("add", &s.Add))
	return s
}

// Lookup is the step that sends a DNS query for Name from a client to a resolver.
type Lookup struct {
	From Address
	Name string
	// Server is the resolver. If it is not given, it is the Service kube-system/kube-dns.
	Server Address
	// Family is v4 or v6, and selects the type of the records. If it is empty, the client queries each of its families.
	Family string
	// TCP sends the query over TCP from the start, instead of only after a truncated reply.
	TCP bool
	// Buffer is the longest reply over UDP that the client accepts, in bytes; 0 stands for 1232.
	Buffer int
	// Forge makes the client tamper with its TCP connection, so that the reply appears to contain these addresses.
	Forge  Address
	Expect *Expect
}

func (s Lookup) String() string { return text(s) }

func (s Lookup) syntax(x *syntax) Step {
	x.command("lookup", "asks a resolver for the addresses of a domain name; the default is svc/kube-system/kube-dns")
	x.arg(address("FROM", &s.From), word("NAME", "", &s.Name, checkDomainName))
	x.options(address("server", &s.Server), choice("family", &s.Family, "v4", "v6"), flag("tcp", &s.TCP),
		number("buffer", &s.Buffer, 512, 65000), address("forge", &s.Forge))
	x.expect(&s.Expect, "ok", "drop", "reject")
	return s
}
