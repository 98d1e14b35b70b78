package host

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// Dump returns the agent's links, addresses, routes and other objects in the namespace, sorted by key. It recognises
// most of them by their protocol numbers, aliases and name prefixes. The result also includes the objects that Antrea
// left behind, as host.Leftover.
func (n *Netns) Dump() []datapath.Object {
	out := n.ownedObjects()
	for _, l := range n.leftovers() {
		out = append(out, l)
	}
	datapath.SortObjects(out)
	return out
}

// ownedObjects returns the objects that are marked as belonging to the agent.
func (n *Netns) ownedObjects() []datapath.Object {
	var out []datapath.Object
	for _, l := range n.byIndex {
		if l.isAgentOwned() {
			out = append(out, l.object())
		}
		if l.wireGuard != nil {
			out = l.wireGuard.dump(out)
		}
	}
	for _, a := range n.sortedAddresses() {
		if a.Proto == host.ProtoTowtank {
			out = append(out, a.Address)
		}
	}
	for _, e := range n.neigh.sorted() {
		if e.state == nudPermanent && e.proto == host.ProtoTowtank {
			out = append(out, host.Neighbour{IP: e.key.ip, Link: e.key.link.name, MAC: host.MAC(e.mac), Proto: e.proto})
		}
	}
	for _, k := range n.neigh.sortedProxies() {
		if p := n.neigh.proxies[k]; p == host.ProtoTowtank {
			out = append(out, host.Neighbour{IP: k.ip, Link: k.link.name, Proxy: true, Proto: p})
		}
	}
	for _, st := range n.ip {
		for _, id := range slices.Sorted(maps.Keys(st.tables)) {
			for _, r := range st.tables[id].all() {
				if r.Proto == host.ProtoTowtank {
					out = append(out, r.Route)
				}
			}
		}
		for _, r := range st.rules {
			if r.Proto == host.ProtoTowtank {
				out = append(out, r.Rule)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(st.iptables)) {
			out = st.iptables[name].dump(out)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(n.originalSysctls)) {
		if v, err := n.Sysctl(name); err == nil {
			out = append(out, host.Sysctl{Name: name, Value: v})
		}
	}
	for _, s := range n.sortedSets() {
		if !strings.HasPrefix(s.Name, host.SetPrefix) {
			continue
		}
		out = append(out, s.IPSet)
		for _, e := range s.sorted() {
			out = append(out, host.IPSetEntry{Set: s.Name, Element: e.String()})
		}
	}
	for _, port := range slices.Sorted(maps.Keys(n.health)) {
		out = append(out, n.health[port].Health)
	}
	return out
}

// object returns the link as the host.Link that an agent would read from the node.
func (l *Link) object() host.Link {
	o := host.Link{Name: l.name, Type: l.kind, MTU: l.mtu, VLANID: l.vlan, Down: !l.up, Alias: l.alias, Guard: l.guard}
	if l.inAgentGroup && !isAgentAlias(l.alias) {
		o.Alias = host.AliasLost
	}
	if l.adopted {
		o.Type = host.LinkDevice
	}
	if l.macSetByAgent || (l.macSet && !l.adopted) {
		o.MAC = host.MAC(l.mac)
	}
	if l.alias == host.AliasUplink {
		o.MTU = 0
	}
	if l.parent != nil {
		o.Parent = l.parent.name
	}
	if l.wireGuard != nil {
		o.Port = l.wireGuard.port
	}
	o.TxOff = l.txOffloadOff && l.adopted
	return o
}

// DumpText returns the whole configuration of the namespace as text, including objects that the agent does not own: ip
// addr, rule, route and neigh, WireGuard peers, iptables-save, ip6tables-save, ipset save, and the sysctls that differ
// from their defaults.
func (n *Netns) DumpText() string {
	var b strings.Builder
	part := func(title, text string) {
		if text != "" {
			b.WriteString("# " + title + "\n" + text)
		}
	}
	part("ip addr", n.addrShow(0, ""))
	for i, title := range []string{"ip", "ip -6"} {
		part(title+" rule", n.ruleShow(i))
		part(title+" route", n.routeShow(i, "all"))
	}
	part("ip neigh", n.neighShow(0))
	for _, l := range n.byIndex {
		if l.wireGuard != nil {
			text := "public-key " + l.wireGuard.key + "\n"
			for _, o := range l.wireGuard.dump(nil) {
				text += o.String() + "\n"
			}
			part("wg show "+l.name, text)
		}
	}
	for i, title := range []string{"iptables-save", "ip6tables-save"} {
		part(title, n.iptablesSave(n.ip[i].fam))
	}
	part("ipset save", n.ipsetSave())
	part("sysctl", n.sysctlShow())
	return b.String()
}

func (n *Netns) sysctlShow() string {
	var b strings.Builder
	for _, name := range n.sysctlNames() {
		m, key, err := n.locateSysctl(name)
		if err != nil {
			continue
		}
		def, ok := globalSettings[name]
		if !ok {
			i := 0
			if strings.HasPrefix(name, "net.ipv6.") {
				i = 1
			}
			def = linkSettings[i][key]
		}
		if m[key] != def {
			fmt.Fprintf(&b, "%s = %d\n", name, m[key])
		}
	}
	return b.String()
}

// addrShow formats the addresses of family f on the named link as `ip addr show` does. A zero family selects both
// families, and an empty name selects all links.
func (n *Netns) addrShow(f host.Family, link string) string {
	var b strings.Builder
	for _, l := range n.byIndex {
		if link != "" && l.name != link {
			continue
		}
		b.WriteString(l.show() + "\n")
		for i := range l.addrs {
			if f != 0 && n.ip[i].fam != f {
				continue
			}
			for _, a := range l.listedAddresses(i) {
				b.WriteString("    " + a.show() + "\n")
			}
		}
	}
	return b.String()
}

func (l *Link) show() string {
	name := l.name
	switch {
	case l.peer != nil && l.peer.ns == l.ns:
		name += "@" + l.peer.name
	case l.peer != nil:
		name += "@if" + fmt.Sprint(l.peer.index)
	case l.parent != nil:
		name += "@" + l.parent.name
	}
	flags := "BROADCAST,MULTICAST"
	if l.kind == kindLoopback {
		flags = "LOOPBACK"
	}
	state := "DOWN"
	if l.up {
		flags += ",UP"
	}
	if l.isRunning() {
		flags += ",LOWER_UP"
		state = "UP"
	} else if l.up {
		flags = "NO-CARRIER," + flags
	}
	s := fmt.Sprintf("%d: %s: <%s> mtu %d state %s link/%s %s", l.index, name, flags, l.mtu, state, l.linkType(), l.mac)
	if l.alias != "" {
		s += " alias " + l.alias
	}
	return s
}

func (l *Link) linkType() string {
	if l.kind == kindLoopback {
		return "loopback"
	}
	return "ether"
}

func (a *address) show() string {
	fam := "inet"
	if a.Prefix.Addr().Is6() {
		fam = "inet6"
	}
	s := fam + " " + a.Prefix.String() + " scope " + a.scope()
	if a.secondary {
		s += " secondary"
	}
	if a.Deprecated {
		s += " deprecated"
	}
	if a.NoPrefixRoute {
		s += " noprefixroute"
	}
	if a.Proto > protoStatic {
		s += fmt.Sprintf(" proto %d", a.Proto)
	}
	if fam == "inet" {
		s += " " + a.link.name
	}
	return s
}

func (a *address) scope() string {
	switch ip := a.Prefix.Addr(); {
	case ip.IsLoopback():
		return "host"
	case ip.IsLinkLocalUnicast():
		return "link"
	}
	return "global"
}

// routeShow formats a routing table as `ip route show` does. The index i selects the family, and is ipv4 or ipv6. The
// table is "main", "local", "default", a number, or "all" for every table.
func (n *Netns) routeShow(i int, table string) string {
	var b strings.Builder
	for _, id := range slices.Sorted(maps.Keys(n.ip[i].tables)) {
		if table != "all" && formatTable(id) != table {
			continue
		}
		for _, r := range n.ip[i].tables[id].all() {
			s := routeText(r)
			if table != "all" {
				s = strings.Replace(s, " table "+formatTable(id), "", 1)
			}
			b.WriteString(s + "\n")
		}
	}
	return b.String()
}

func formatTable(id uint32) string {
	switch id {
	case host.TableMain:
		return "main"
	case host.TableLocal:
		return "local"
	case tableDefault:
		return "default"
	}
	return fmt.Sprint(id)
}

func (n *Netns) ruleShow(i int) string {
	var b strings.Builder
	for _, r := range n.ip[i].rules {
		b.WriteString(strings.TrimPrefix(r.String(), "-6 ") + "\n")
	}
	return b.String()
}

// neighShow formats the neighbours of family f as `ip neigh` does. A zero f selects both families.
func (n *Netns) neighShow(f host.Family) string {
	var b strings.Builder
	for _, e := range n.neigh.sorted() {
		if f != 0 && host.FamilyOf(e.key.ip) != f {
			continue
		}
		s := e.key.ip.String() + " dev " + e.key.link.name
		if e.mac != (packet.MAC{}) {
			s += " lladdr " + e.mac.String()
		}
		s += " " + n.shownState(e)
		if e.proto != 0 {
			s += fmt.Sprintf(" proto %d", e.proto)
		}
		b.WriteString(s + "\n")
	}
	for _, k := range n.neigh.sortedProxies() {
		if f == 0 || host.FamilyOf(k.ip) == f {
			b.WriteString(k.ip.String() + " dev " + k.link.name + " proxy\n")
		}
	}
	return b.String()
}
