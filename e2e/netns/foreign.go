//go:build linux

package netns

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"towtank/agent/inspect"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
	"towtank/sim"
)

// Invariant 2 on a real node: no flow or group of ours names what is not there, everything on the node that carries
// our mark is wanted by somebody, and what is not ours is as people left it. The switch is read on a connection of its
// own after each settle. The host is read in the words of its own programs, which costs more: once to begin with,
// before somebody types something, and at the end. What changed in between shows there, too.

// functionName are the names that sim.Function gives.
var functionName = regexp.MustCompile(`^(vf|rep)\d$`)

// Marks of ours on the host: of routes and rules, in names of chains and sets, of comments, of links and OVS ports.
const (
	ourProtocol   = "proto 116"
	ourNamePrefix = "TOWTANK-"
	ourMark       = "towtank"
)

// hostDump is what is on a host: of others, and with our mark but not wanted.
type hostDump struct{ foreign, unwanted []string }

// dumpHost reads the host of a node; units is what its agent wants.
func (m *machine) dumpHost(units []inspect.Unit) (*hostDump, error) {
	out, err := m.hostText()
	if err != nil {
		return nil, err
	}
	d := classifyHost(out, units)
	m.mu.Lock()
	defer m.mu.Unlock()
	// The kernel ends a namespace when its last connection has timed out.
	d.foreign = slices.DeleteFunc(d.foreign, func(line string) bool { return slices.Contains(m.antreaLinks, line) })
	return d, nil
}

// classifyHost tells what is ours from what is not.
func classifyHost(out string, units []inspect.Unit) *hostDump {
	wanted := map[datapath.Kind][]string{}
	addrs := map[string]bool{}
	for _, u := range units {
		for _, o := range u.Objects {
			wanted[o.Kind] = append(wanted[o.Kind], o.Text)
			if o.Kind == datapath.KindAddress {
				a, _, _ := strings.Cut(o.Text, "/")
				addrs[a] = true
			}
		}
	}
	has := func(kind datapath.Kind, match func(text string) bool) bool {
		return slices.ContainsFunc(wanted[kind], match)
	}
	d := &hostDump{}
	ours := map[string]bool{} // links
	kind := ""
	table := ""
	for rest := range strings.SplitSeq(out, "\n") {
		words := strings.Fields(rest)
		if k, ok := strings.CutPrefix(rest, "@"); ok {
			kind = k
			continue
		}
		if len(words) == 0 {
			continue
		}
		if kind == "link" || kind == "address" {
			words = words[1:] // without the number of the link
		}
		line := kind + " " + strings.Join(words, " ")
		owned := true
		mine := false
		switch kind {
		case "link":
			name, _, _ := strings.Cut(strings.TrimSuffix(words[0], ":"), "@")
			if name == sim.Spare || functionName.MatchString(name) {
				continue // the agent borrows them
			}
			mine = ours[name] || strings.Contains(rest, "alias "+ourMark+":")
			ours[name] = mine
			owned = has(datapath.KindLink, func(t string) bool { return strings.HasPrefix(t, "dev "+name+" ") })
			line = "link " + name
		case "address":
			a, _, _ := strings.Cut(words[2], "/")
			ip, err := netip.ParseAddr(a)
			if err != nil || (ip.IsLinkLocalUnicast() && ip.Is6()) {
				continue // the kernel's own
			}
			mine = ours[words[0]] || addrs[a]
			line = "address " + words[2] + " dev " + words[0]
		case "route":
			if strings.Contains(rest, "proto kernel") || strings.Contains(rest, "proto ra") {
				continue // they come and go with addresses and links
			}
			mine = strings.Contains(rest, ourProtocol)
			owned = has(datapath.KindRoute, func(t string) bool { return strings.HasPrefix(t, words[0]+" ") })
		case "rule", "rule6":
			mine = strings.Contains(rest, ourProtocol)
			text := words[0] + " "
			if kind == "rule6" {
				text = "-6 " + text
			}
			owned = has(datapath.KindRule, func(t string) bool { return strings.HasPrefix(t, text) })
		case "iptables", "ip6tables":
			if t, ok := strings.CutPrefix(words[0], "*"); ok {
				table = t
			}
			if words[0] != "-A" {
				continue
			}
			mine = strings.HasPrefix(words[1], ourNamePrefix) || strings.Contains(rest, "--comment "+ourMark+"-")
			line = kind + " -t " + table + " " + rest
			owned = has(datapath.KindIPTables, func(t string) bool { return t == line })
		case "ipset":
			mine = strings.HasPrefix(words[1], ourNamePrefix)
			kind := datapath.KindIPSet
			prefix := "create " + words[1] + " "
			if words[0] == "add" {
				kind = datapath.KindIPSetEntry
				prefix = rest
			}
			owned = has(kind, func(t string) bool { return strings.HasPrefix(t, prefix) })
		case "nft":
			// those of iptables
			mine = strings.HasPrefix(words[len(words)-1], ourMark) || words[1] == "ip" || words[1] == "ip6"
			if link, ok := strings.CutPrefix(words[len(words)-1], ourMark+"-guard-"); ok {
				owned = has(datapath.KindLink, func(t string) bool { return strings.HasPrefix(t, "dev "+link+" ") })
			}
		case "ovsport":
			name, ids, _ := strings.Cut(rest, ",")
			mine = strings.Contains(ids, ourMark+"-")
			// A tunnel has no device: a link of that name is a VPN's.
			ours[name] = mine && !strings.Contains(ids, "towtank-type="+ovsdb.RoleTunnel)
			owned = has(datapath.KindPort, func(t string) bool { return strings.HasPrefix(t, name+" ") })
			line = "OVS port " + name
		}
		switch {
		case !mine:
			d.foreign = append(d.foreign, line)
		case !owned:
			d.unwanted = append(d.unwanted, line)
		}
	}
	slices.Sort(d.foreign)
	slices.Sort(d.unwanted)
	return d
}
