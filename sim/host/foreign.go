package host

import (
	"maps"
	"slices"
	"strings"

	"towtank/datapath/host"
)

// Foreign lists the objects in the namespace that the agent does not own, such as links, routes and iptables rules.
// Each object is one line of text, and the order is fixed. The list omits hardware links, lo, sysctls, learnt
// neighbours, and the kernel's own addresses and routes. Comparing two such lists shows whether an agent has changed
// the objects of other software.
func (n *Netns) Foreign() []string {
	var out []string
	for _, l := range n.byIndex {
		if !l.isAgentOwned() && l.kind != kindHardware && l.kind != kindLoopback {
			out = append(out, "link "+l.object().String())
		}
	}
	for _, a := range n.sortedAddresses() {
		if a.Proto != host.ProtoTowtank && a.Proto != protoKernel {
			out = append(out, "address "+a.Address.String())
		}
	}
	for _, e := range n.neigh.sorted() {
		if e.state == nudPermanent && e.proto != host.ProtoTowtank {
			out = append(out, "neigh "+host.Neighbour{IP: e.key.ip, Link: e.key.link.name, MAC: host.MAC(e.mac),
				Proto: e.proto}.String())
		}
	}
	for _, k := range n.neigh.sortedProxies() {
		if p := n.neigh.proxies[k]; p != host.ProtoTowtank {
			out = append(out, "neigh "+host.Neighbour{IP: k.ip, Link: k.link.name, Proxy: true, Proto: p}.String())
		}
	}
	for _, st := range n.ip {
		for _, id := range slices.Sorted(maps.Keys(st.tables)) {
			for _, r := range st.tables[id].all() {
				if r.Proto != host.ProtoTowtank && r.Proto != protoKernel {
					out = append(out, "route "+routeText(r))
				}
			}
		}
		for _, r := range st.rules {
			if r.Proto != host.ProtoTowtank {
				out = append(out, "rule "+r.String())
			}
		}
		for _, name := range slices.Sorted(maps.Keys(st.iptables)) {
			out = append(out, st.iptables[name].foreign()...)
		}
	}
	for _, s := range n.sortedSets() {
		if strings.HasPrefix(s.Name, host.SetPrefix) {
			continue
		}
		out = append(out, "ipset "+s.IPSet.String())
		for _, e := range s.sorted() {
			out = append(out, "setentry "+s.Name+" "+e.String())
		}
	}
	return out
}

// foreign lists the table's chains and rules that the agent does not own, one line of text each. A built-in chain has a
// line of its own only if its policy differs from the default, ACCEPT.
func (t *nfTable) foreign() []string {
	var out []string
	for _, c := range t.ordered() {
		if strings.HasPrefix(c.name, host.SetPrefix) {
			continue
		}
		where := "iptables " + t.name + " "
		if t.fam == host.V6 {
			where = "ip6tables " + t.name + " "
		}
		if !c.builtin || c.policy != "ACCEPT" {
			out = append(out, where+":"+c.name+" "+c.policy)
		}
		for _, r := range c.rules {
			if _, ours := host.FromSpec(t.name, c.name, r.spec); !ours {
				out = append(out, where+strings.TrimSpace("-A "+c.name+" "+r.text))
			}
		}
	}
	return out
}
