package unit

import (
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	"towtank/agent/boundary"
)

// Keyed is a Kind that can build and parse the names of its units. A unit's name has the form KIND/KEY, and K is the Go
// type of the key, such as netip.Addr.
type Keyed[K comparable] struct {
	*Kind
	syntax keySyntax[K]
}

// keySyntax converts keys of type K to and from the text in a unit's name.
type keySyntax[K any] struct {
	format func(K) string
	parse  func(string) K
}

var kinds = map[string]*Kind{}

// keyed registers the Kind k under its name, and returns it as a Keyed. The syntax s formats and parses the KEY part of
// the kind's unit names (KIND/KEY).
func keyed[K comparable](s keySyntax[K], k Kind) Keyed[K] {
	k.asSet = 1 << len(kinds)
	kinds[k.Name] = &k
	return Keyed[K]{&k, s}
}

// Of returns the name of the unit with this kind and the given key. The name has the form KIND/KEY.
func (k Keyed[K]) Of(key K) string { return k.Name + "/" + k.syntax.format(key) }

// Key parses a unit name of the form KIND/KEY, and returns the key. The unit must be of this kind.
func (k Keyed[K]) Key(name string) K { return k.syntax.parse(strings.TrimPrefix(name, k.Name+"/")) }

// Split splits a unit's name into its kind and the text of its key. For an unknown kind, it returns a Kind with only
// Name set.
func Split(name string) (kind *Kind, key string) {
	prefix, key, _ := strings.Cut(name, "/")
	kind = kinds[prefix]
	if kind == nil {
		kind = &Kind{Name: prefix}
	}
	return kind, key
}

// KindOf returns the kind of a unit, given the unit's name (KIND/KEY). For an unknown kind, it returns a Kind with only
// Name set.
func KindOf(name string) *Kind {
	kind, _ := Split(name)
	return kind
}

// Kinds returns all kinds of units, sorted by name.
func Kinds() []*Kind {
	return slices.SortedFunc(maps.Values(kinds), func(a, b *Kind) int { return strings.Compare(a.Name, b.Name) })
}

// Awaited returns the names of the units (sets of datapath objects) that must be installed before the agent answers a
// CNI ADD. The parameter a is the container interface that is being added, and the parameter pod is the Pod's
// namespace/name.
func Awaited(a boundary.Attachment, pod string) (names []string) {
	for _, k := range Kinds() {
		if k.Awaited != nil && k.Awaited(a, pod) != "" {
			names = append(names, k.Name+"/"+k.Awaited(a, pod))
		}
	}
	return names
}

// LastCookie is the highest allowed value for the kind parameter of Cookie. With a kind of 0x77, cookies would start
// with the same 16 bits as the cookie of the flows for the node's basic setup (Host).
const LastCookie = 0x76

// Cookie returns the OpenFlow cookie that marks a set of flows. The parameter kind is a constant such as CookieService.
// The parameter name identifies the set, and is usually a unit's name (KIND/KEY). The layout is:
//
//	kinds 1 to 7:     kind (8 bits) │ hash of the name (56)
//	kinds 8 and up:      1 (8 bits) │ kind (8) │ hash of the name (48)
//
// The second form starts with 1 because released agents recognise a flow as Towtank's only if its first 8 bits are 1 to
// 7. After a rollback, an older agent can therefore delete the leftover flows of kinds that it does not know. The
// exception is flows that it cannot decode, such as conjunctive flows.
func Cookie(kind uint64, name string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name))
	if kind > CookiePodEgress {
		return CookieHost<<56 | kind<<48 | h.Sum64()&(1<<48-1)
	}
	return kind<<56 | h.Sum64()&(1<<56-1)
}

// IsGuardCookie reports whether cookie is the OpenFlow cookie of a flow that helps to enforce network policies. The
// units of these flows have Kind.Guard set.
func IsGuardCookie(cookie uint64) bool { return cookie>>48 == CookieHost<<8|cookiePolicy }

// IsDomainsCookie reports whether cookie is the OpenFlow cookie of a unit that copies DNS replies to the agent. These
// are the units of the kinds PodDomains and Answers.
func IsDomainsCookie(cookie uint64) bool { return cookie>>48 == CookieHost<<8|cookieDomains }

// CookieOf returns the OpenFlow cookie for the flows of the unit with the given name (KIND/KEY). It returns 0 if the
// unit's kind has no flows.
func CookieOf(name string) uint64 {
	switch kind := KindOf(name); kind.Cookie {
	case 0:
		return 0
	case CookieHost:
		return Cookie(CookieHost, kind.Name)
	default:
		return Cookie(kind.Cookie, name)
	}
}

// HostUnit is the name of the unit with the node's basic setup, such as the gateway port and the static flows.
const HostUnit = "host/" + Only
