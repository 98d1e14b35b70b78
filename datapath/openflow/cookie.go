package openflow

// MaxCookieKind is the highest value in the top 8 bits of a Towtank flow's cookie. These bits give the kind of thing
// that the flow was generated for, such as a Pod sandbox or a Service port.
const MaxCookieKind = 7

// OurCookie reports whether a flow with this cookie is Towtank's, which means that the top 8 bits are between 1 and
// MaxCookieKind. These bits give the kind of thing that the flow was generated for, such as a Pod sandbox or a Service
// port. Other programs leave the bits 0, unless they use all 64 bits for random cookies.
func OurCookie(cookie uint64) bool {
	kind := cookie >> 56
	return kind >= 1 && kind <= MaxCookieKind
}
