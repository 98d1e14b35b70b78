package openflow

// MaxCookieKind is the highest unit kind that the top 8 bits of a Towtank flow's cookie can hold; see OurCookie.
const MaxCookieKind = 7

// OurCookie reports whether cookie marks a flow as Towtank's. In such a cookie, the top 8 bits hold the kind of the
// unit that rendered the flow, from 1 to MaxCookieKind. Other programs leave these bits 0, unless they use all 64 bits
// for random cookies.
func OurCookie(cookie uint64) bool {
	kind := cookie >> 56
	return kind >= 1 && kind <= MaxCookieKind
}
