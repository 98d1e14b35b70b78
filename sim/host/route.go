package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath/host"
)

// Route types that agents never create.
const (
	typeLocal       host.RouteType = "local"
	typeBroadcast   host.RouteType = "broadcast"
	typeUnreachable host.RouteType = "unreachable"
	typeProhibit    host.RouteType = "prohibit"
	typeThrow       host.RouteType = "throw"
)

const tableDefault = 253

// route is an entry of a routing table.
type route struct {
	host.Route
	link *Link // nil for routes without a device
	mtu  int   // in bytes; 0 means the MTU of the link
}

// fib is one routing table of one family. It has a hash table for each prefix length in use, so the cost of a lookup
// depends on the number of lengths rather than the number of routes.
type fib struct {
	st    *ipState
	byLen [129]map[netip.Addr][]*route // by masked address; each bucket by metric, then age
	lens  []int                        // lengths in use, longest first
	count int
}

func (st *ipState) table(id uint32) *fib {
	t := st.tables[id]
	if t == nil {
		t = &fib{st: st}
		st.tables[id] = t
	}
	return t
}

func (t *fib) bucket(dst netip.Prefix) []*route { return t.byLen[dst.Bits()][dst.Addr()] }

func (t *fib) add(r *route) {
	b := r.Dst.Bits()
	if t.byLen[b] == nil {
		t.byLen[b] = map[netip.Addr][]*route{}
		i, _ := slices.BinarySearchFunc(t.lens, b, func(x, y int) int { return y - x })
		t.lens = slices.Insert(t.lens, i, b)
	}
	list := t.byLen[b][r.Dst.Addr()]
	i := len(list)
	for i > 0 && list[i-1].Metric > r.Metric {
		i--
	}
	t.byLen[b][r.Dst.Addr()] = slices.Insert(list, i, r)
	t.count++
	t.st.noteRoute(r.Route)
	if r.link != nil {
		r.link.routeCount++
	}
	if r.Src.IsValid() {
		t.st.routeCountBySrc[r.Src]++
	}
}

// remove deletes the routes to dst for which match returns true, and returns their number.
func (t *fib) remove(match func(*route) bool, dst netip.Prefix) int {
	m := t.byLen[dst.Bits()]
	list, ok := m[dst.Addr()]
	if !ok {
		return 0
	}
	kept := slices.DeleteFunc(list, func(r *route) bool {
		if !match(r) {
			return false
		}
		t.st.noteRoute(r.Route)
		if r.link != nil {
			r.link.routeCount--
		}
		if r.Src.IsValid() {
			t.st.routeCountBySrc[r.Src]--
			if t.st.routeCountBySrc[r.Src] == 0 {
				delete(t.st.routeCountBySrc, r.Src)
			}
		}
		return true
	})
	removed := len(list) - len(kept)
	t.count -= removed
	if len(kept) > 0 {
		m[dst.Addr()] = kept
		return removed
	}
	delete(m, dst.Addr())
	if len(m) == 0 {
		t.byLen[dst.Bits()] = nil
		t.lens = slices.DeleteFunc(t.lens, func(l int) bool { return l == dst.Bits() })
	}
	return removed
}

// all returns the routes, ordered by destination address, then by ascending prefix length, then by metric.
func (t *fib) all() []*route {
	var out []*route
	for _, l := range t.lens {
		for _, b := range t.byLen[l] {
			out = append(out, b...)
		}
	}
	slices.SortStableFunc(out, func(a, b *route) int {
		if c := a.Dst.Addr().Compare(b.Dst.Addr()); c != 0 {
			return c
		}
		if c := a.Dst.Bits() - b.Dst.Bits(); c != 0 {
			return c
		}
		return int(a.Metric) - int(b.Metric)
	})
	return out
}

// HasRouteTo reports whether any routing table has a route with exactly the destination dst.
func (n *Netns) HasRouteTo(dst netip.Prefix) bool {
	for _, t := range n.ip[famIndex(dst.Addr())].tables {
		if len(t.bucket(dst)) > 0 {
			return true
		}
	}
	return false
}

// deleteRoutesOf deletes the routes that use the link l and for which the function match returns true. It skips the
// scan of the routing tables if the link has no routes.
func (st *ipState) deleteRoutesOf(l *Link, match func(*route) bool) {
	if l.routeCount > 0 {
		st.deleteRoutes(func(r *route) bool { return r.link == l && match(r) })
	}
}

// deleteRoutes deletes the routes for which match returns true from all tables, and returns their number.
func (st *ipState) deleteRoutes(match func(*route) bool) int {
	n := 0
	//determinism:ignore match only looks, and each table is changed by itself
	for _, t := range st.tables {
		for _, l := range slices.Clone(t.lens) {
			//determinism:ignore match only looks, and each prefix is changed by itself
			for a, b := range t.byLen[l] {
				if slices.ContainsFunc(b, match) {
					n += t.remove(match, netip.PrefixFrom(a, l))
				}
			}
		}
	}
	return n
}

func (t *fib) lookup(dst netip.Addr, accept func(*route) bool) *route {
	for _, l := range t.lens {
		p, err := dst.Prefix(l)
		if err != nil {
			continue
		}
		for _, r := range t.byLen[l][p.Addr()] {
			if accept == nil || accept(r) {
				return r
			}
		}
	}
	return nil
}

// policyRule is a policy routing rule.
type policyRule struct {
	host.Rule
	to netip.Prefix
}

func defaultRules(f host.Family) []policyRule {
	rules := []policyRule{
		{Rule: host.Rule{Family: f, Priority: 0, Table: host.TableLocal, Proto: protoKernel}},
		{Rule: host.Rule{Family: f, Priority: 32766, Table: host.TableMain, Proto: protoKernel}},
	}
	if f == host.V4 {
		rules = append(rules, policyRule{Rule: host.Rule{Family: f, Priority: 32767, Table: tableDefault,
			Proto: protoKernel}})
	}
	return rules
}

func (r policyRule) matches(f flow) bool {
	if r.From.IsValid() && !(f.src.IsValid() && r.From.Contains(f.src)) {
		return false
	}
	if r.to.IsValid() && !r.to.Contains(f.dst) {
		return false
	}
	if f.mark&r.FwMask != r.FwMark {
		return false
	}
	return r.IIF == "" || r.IIF == f.iif
}

func (r policyRule) String() string {
	s := r.Rule.String()
	if r.to.IsValid() {
		s = strings.Replace(s, " lookup", " to "+formatPrefix(r.to)+" lookup", 1)
	}
	if r.Proto == protoKernel || r.Proto == protoBoot {
		s = s[:strings.LastIndex(s, " proto ")]
	}
	if r.Table == tableDefault {
		s = strings.Replace(s, "lookup 253", "lookup default", 1)
	}
	return s
}

func formatPrefix(p netip.Prefix) string {
	if p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}

// flow holds the properties of a packet that determine its route.
type flow struct {
	dst, src netip.Addr
	mark     uint32
	iif      string // the incoming link; lo for locally generated packets
	oif      *Link  // if set, routes through other links are skipped
}

var (
	errUnreachable = toolError("Network is unreachable")
	errBlackhole   = toolError("Invalid argument")
	errNoHost      = toolError("No route to host")
	errProhibited  = toolError("Permission denied")
	errTooLong     = toolError("Message too long")
	errNotAllowed  = toolError("Operation not permitted")
)

// lookup returns the route for a packet with the properties in f. It searches the routing tables in the order of the
// policy rules. For a blackhole, unreachable or prohibit route, it returns both the route and the corresponding error.
// If there is no route, it returns nil and errUnreachable.
func (n *Netns) lookup(f flow) (*route, error) {
	st := n.ip[famIndex(f.dst)]
	var accept func(*route) bool
	if f.oif != nil {
		accept = func(r *route) bool { return r.link == f.oif || r.link == nil || r.Type == typeLocal }
	}
	for i := range st.rules {
		rule := &st.rules[i]
		if !rule.matches(f) {
			continue
		}
		t := st.tables[rule.Table]
		if t == nil {
			continue
		}
		r := t.lookup(f.dst, accept)
		if r == nil {
			continue
		}
		switch r.Type {
		case typeThrow:
			continue
		case host.RouteBlackhole:
			return r, errBlackhole
		case typeUnreachable:
			return r, errNoHost
		case typeProhibit:
			return r, errProhibited
		}
		return r, nil
	}
	return nil, errUnreachable
}

// routeText returns the route as `ip route` prints it, or "no route" for nil.
func routeText(r *route) string {
	if r == nil {
		return "no route"
	}
	o := r.Route
	if o.Dst.Addr().Is6() && o.Dev == "" {
		o.Dev = "lo" // IPv6 shows routes without a device this way
	}
	s := strings.Replace(o.String(), " table 255", " table local", 1)
	switch r.Proto {
	case protoKernel:
		return strings.Replace(s, " proto 2", " proto kernel", 1)
	case protoBoot:
		return strings.Replace(s, " proto 3", "", 1)
	case protoStatic:
		return strings.Replace(s, " proto 4", " proto static", 1)
	}
	return s
}

// nextHop returns the route's gateway, or dst itself if the route has no gateway.
func (r *route) nextHop(dst netip.Addr) netip.Addr {
	if r.Via.IsValid() {
		return r.Via
	}
	return dst
}

// addRoute validates the route o as the kernel does, and adds it to its routing table. If the table already has a route
// with the same destination and metric, the flag replace decides: true replaces that route, and false returns an error.
func (n *Netns) addRoute(o host.Route, replace bool) error {
	st := n.ip[famIndex(o.Dst.Addr())]
	r := &route{Route: o}
	bad := func(err error) error { return fmt.Errorf("route %s: %w", routeText(r), err) }
	if o.Via.IsValid() && o.Dev == "" {
		gw, err := n.lookup(flow{dst: o.Via, iif: "lo"})
		if err != nil || gw.Via.IsValid() || gw.Type != host.RouteUnicast {
			return bad(errGateway(o.Via))
		}
		r.link, r.Dev = gw.link, gw.link.name
	}
	if r.Dev != "" {
		l := n.links[r.Dev]
		switch {
		case l == nil:
			return bad(errNoDevice(r.Dev))
		case !l.up:
			return bad(toolError("Error: Device for nexthop is not up."))
		}
		r.link = l
	}
	if err := n.checkGateway(st, o, r.link); err != nil {
		return bad(err)
	}
	if o.Src.IsValid() && !n.isLocal(o.Src) {
		return bad(toolError("Error: Invalid prefsrc address."))
	}
	t := st.table(o.Table)
	for _, old := range t.bucket(o.Dst) {
		if old.Metric == o.Metric {
			if !replace {
				return bad(errExists)
			}
			t.remove(func(x *route) bool { return x == old }, o.Dst)
			break
		}
	}
	t.add(r)
	return nil
}

// checkGateway returns the kernel's error if the gateway of the new route o cannot be used on the link l.
func (n *Netns) checkGateway(st *ipState, o host.Route, l *Link) error {
	if o.Via.Is6() && !o.Onlink && n.isLocal(o.Via) {
		return toolError("Error: Gateway can not be a local address.")
	}
	if o.Via.IsValid() && !o.Onlink && !st.onLink(o, l) {
		linkLocal := o.Via.Is6() && o.Via.IsLinkLocalUnicast()
		gw, err := n.lookup(flow{dst: o.Via, iif: "lo", oif: l})
		direct := err == nil && !gw.Via.IsValid() && gw.Type == host.RouteUnicast && gw.link == l
		if !linkLocal && !direct {
			return errGateway(o.Via)
		}
	}
	if o.Via.Is6() && o.Onlink {
		// In IPv6, onlink is refused if the main table has a route to the gateway through another link
		// (ip6_route_check_nh_onlink).
		if x := st.table(host.TableMain).lookup(o.Via, nil); x != nil && x.Dst.Bits() > 0 {
			otherLink := x.Type == host.RouteUnicast && x.link != l
			if x.Type == typeLocal || otherLink {
				return toolError("Error: Nexthop has invalid gateway or device mismatch.")
			}
		}
	}
	if o.Via.IsValid() && o.Onlink && n.isLocal(o.Via) {
		return errGateway(o.Via)
	}
	return nil
}

// onLink reports whether the gateway of the new route o is directly reachable through the link l. It searches only the
// routing table that o belongs to, which the kernel checks before it consults the policy rules.
func (st *ipState) onLink(o host.Route, l *Link) bool {
	t := st.tables[o.Table]
	if t == nil {
		return false
	}
	r := t.lookup(o.Via, func(r *route) bool { return r.link == l && !r.Via.IsValid() })
	return r != nil && r.Type == host.RouteUnicast
}

func errGateway(via netip.Addr) error {
	if via.Is4() {
		return toolError("Error: Nexthop has invalid gateway.")
	}
	return errNoHost
}

// AddRoute adds a route that the agent does not own. A zero Proto means "boot", as with `ip route add`.
func (n *Netns) AddRoute(o host.Route) error {
	if o.Proto == 0 {
		o.Proto = protoBoot
	}
	r, err := host.NewRoute(o)
	if err != nil {
		return err
	}
	defer n.emitNetworks()
	return n.addRoute(r, false)
}

func (n *Netns) addRule(r policyRule) {
	st := n.state(r.Family)
	i := len(st.rules)
	for i > 0 && st.rules[i-1].Priority > r.Priority {
		i--
	}
	st.rules = slices.Insert(st.rules, i, r)
}
