package addresses

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/state"
)

// source is one address of an Egress, with the pool that it comes from.
type source struct {
	ip   netip.Addr
	pool string // "" if it is static
}

// sourcesOf returns the addresses of an Egress, whether set by the user or allocated from pools. It omits addresses of
// an IP family that Pods do not have. No node takes such addresses, and they do not keep the other addresses from being
// used.
func sourcesOf(t *state.View, e *v1beta1.Egress) []source {
	return slices.DeleteFunc(allSourcesOf(e), func(s source) bool {
		_, family := t.Cfg.Gateway(s.ip.Is6())
		return !family
	})
}

func allSourcesOf(e *v1beta1.Egress) []source {
	var out []source
	for _, a := range e.Spec.Addresses() {
		ip, err := boundary.ParseAddr(a.IP)
		if err == nil && !slices.ContainsFunc(out, func(s source) bool { return s.ip == ip }) {
			out = append(out, source{ip, a.Pool})
		}
	}
	return out
}

// notUsed returns a message that lists the Egress's addresses in an IP family that Pods do not have. It returns "" if
// there are none.
func notUsed(t *state.View, e *v1beta1.Egress) string {
	var out []netip.Addr
	for _, s := range allSourcesOf(e) {
		if _, family := t.Cfg.Gateway(s.ip.Is6()); !family {
			out = append(out, s.ip)
		}
	}
	switch {
	case len(out) == 0:
		return ""
	case out[0].Is6():
		return join(out) + ": Pods have no IPv6 addresses"
	}
	return join(out) + ": Pods have no IPv4 addresses"
}

// poolIPs returns the Egress's addresses that come from pools and are in an IP family that Pods have. These are the
// only addresses that agents add to their nodes.
func poolIPs(t *state.View, e *v1beta1.Egress) []netip.Addr {
	var out []netip.Addr
	for _, s := range sourcesOf(t, e) {
		if s.pool != "" {
			out = append(out, s.ip)
		}
	}
	return out
}

func join(ips []netip.Addr) string {
	var out []string
	for _, ip := range ips {
		out = append(out, ip.String())
	}
	return strings.Join(out, " and ")
}
