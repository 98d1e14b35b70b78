package unit

import (
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	"towtank/agent/boundary"
)

// Keyed is a kind with the type of its keys.
type Keyed[K comparable] struct {
	*Kind
	syntax keySyntax[K]
}

type keySyntax[K any] struct {
	format func(K) string
	parse  func(string) K
}

var kinds = map[string]*Kind{}

func keyed[K comparable](s keySyntax[K], k Kind) Keyed[K] {
	kinds[k.Name] = &k
	return Keyed[K]{&k, s}
}

// Of returns the name of the unit with a key.
func (k Keyed[K]) Of(key K) string { return k.Name + "/" + k.syntax.format(key) }

// Key returns the key of a unit of this kind.
func (k Keyed[K]) Key(name string) K { return k.syntax.parse(strings.TrimPrefix(name, k.Name+"/")) }

// Split returns the kind of a unit and the text of its key. A name of no kind gets one that decides nothing.
func Split(name string) (kind *Kind, key string) {
	prefix, key, _ := strings.Cut(name, "/")
	kind = kinds[prefix]
	if kind == nil {
		kind = &Kind{Name: prefix}
	}
	return kind, key
}

// KindOf returns the kind of a unit, as Split does.
func KindOf(name string) *Kind {
	kind, _ := Split(name)
	return kind
}

// Kinds returns all kinds, sorted by name.
func Kinds() []*Kind {
	return slices.SortedFunc(maps.Values(kinds), func(a, b *Kind) int { return strings.Compare(a.Name, b.Name) })
}

// Awaited returns the units that the CNI ADD of an interface of a Pod waits for.
func Awaited(a boundary.Attachment, pod string) (names []string) {
	for _, k := range Kinds() {
		if k.Awaited != nil && k.Awaited(a, pod) != "" {
			names = append(names, k.Name+"/"+k.Awaited(a, pod))
		}
	}
	return names
}

// LastCookie is the highest kind of cookie. The next is where the one cookie of CookieHost begins.
const LastCookie = 0x76

// Cookie returns the cookie of the flows that have a kind and a name.
//
//	kinds 1 to 7:   kind (8 bits) │ hash of the name (56)
//	further kinds:     1 (8 bits) │ kind (8) │ hash of the name (48)
//
// Released agents take only flows whose first 8 bits are 1 to 7 for ours. So after a rollback they delete the flows of
// further kinds too, as orphans: those that they can decode, which conjunctive flows are not.
func Cookie(kind uint64, name string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name))
	if kind > CookiePodEgress {
		return CookieHost<<56 | kind<<48 | h.Sum64()&(1<<48-1)
	}
	return kind<<56 | h.Sum64()&(1<<56-1)
}

// IsGuard reports whether a cookie is of a unit whose kind is a Guard.
func IsGuard(cookie uint64) bool { return cookie>>48 == CookieHost<<8|cookiePolicy }

// IsOfDomains reports whether a cookie is of a unit that copies DNS answers.
func IsOfDomains(cookie uint64) bool { return cookie>>48 == CookieHost<<8|cookieDomains }

// CookieOf returns the cookie that the flows of a unit have, 0 if a unit of its kind has none.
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
