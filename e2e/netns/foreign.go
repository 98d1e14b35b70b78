//go:build linux

package netns

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"towtank/agent/inspect"
	"towtank/datapath"
	"towtank/datapath/kubechains"
	"towtank/datapath/ovsdb"
	"towtank/sim"
)

// This file and snapshot.go check invariant 2 on real nodes: no Towtank flow or group refers to something that does not
// exist, some unit wants every object that has Towtank's mark, and foreign objects are unchanged.
//
// The switch is read over a separate OpenFlow connection after each settle. The host is read with command-line tools,
// which is slower. So it is read only at the start, before a host step, and at the end. Changes in between show up in
// the next reading.

// functionName matches the device names that sim.Function gives to SR-IOV virtual functions and their representors.
var functionName = regexp.MustCompile(`^(vf|rep)\d$`)

// These identify Towtank's objects on the host. ourProtocol marks routes and rules, ourNamePrefix marks chains and
// ipsets, and ourMark appears in iptables comments, link aliases and the external IDs of OVS ports.
const (
	ourProtocol   = "proto 116"
	ourNamePrefix = "TOWTANK-"
	ourMark       = "towtank"
)

// hostDump lists the network objects on a node, such as links, routes and iptables rules, that are not part of the
// agent's desired state. Each object is one line of text. The field foreign lists the objects of other software. The
// field unwanted lists leftovers that are marked as Towtank's. Both lists are sorted.
type hostDump struct{ foreign, unwanted []string }

// dumpHost reads the node's network objects, such as links, routes and iptables rules. It returns the objects of other
// software, and Towtank's leftovers. A leftover is an object that is marked as Towtank's but is not in the given units,
// which make up the agent's desired state.
func (m *machine) dumpHost(units []inspect.Unit) (*hostDump, error) {
	out, err := m.hostText()
	if err != nil {
		return nil, err
	}
	d := classifyHost(out, units)
	m.mu.Lock()
	defer m.mu.Unlock()
	// Antrea's links disappear at an unpredictable time: the kernel frees a Pod's namespace only when its last
	// connection has timed out.
	d.foreign = slices.DeleteFunc(d.foreign, func(line string) bool { return slices.Contains(m.antreaLinks, line) })
	return d, nil
}

// indexWanted indexes the datapath objects of the given units, which make up an agent's desired state. It returns the
// text form of each object, grouped by kind, and the set of IP addresses that should be assigned to links.
func indexWanted(units []inspect.Unit) (wanted map[datapath.Kind][]string, addrs map[string]bool) {
	wanted = map[datapath.Kind][]string{}
	addrs = map[string]bool{}
	for _, u := range units {
		for _, o := range u.Objects {
			wanted[o.Kind] = append(wanted[o.Kind], o.Text)
			if o.Kind == datapath.KindAddress {
				a, _, _ := strings.Cut(o.Text, "/")
				addrs[a] = true
			}
		}
	}
	return wanted, addrs
}

// classifyHost parses a listing of a node's network objects, in the format that hostText returns. It returns the
// objects of other software, and Towtank's leftovers. A leftover is an object that is marked as Towtank's but is not in
// the given units, which make up the agent's desired state.
func classifyHost(listing string, units []inspect.Unit) *hostDump {
	wanted, addrs := indexWanted(units)
	has := func(kind datapath.Kind, match func(text string) bool) bool {
		return slices.ContainsFunc(wanted[kind], match)
	}
	d := &hostDump{}
	ours := map[string]bool{} // whether a link belongs to Towtank, by name
	kind := ""
	table := ""
	for rest := range strings.SplitSeq(listing, "\n") {
		words := strings.Fields(rest)
		if k, ok := strings.CutPrefix(rest, "@"); ok {
			kind = k
			continue
		}
		if len(words) == 0 {
			continue
		}
		if kind == "link" || kind == "address" {
			words = words[1:] // drop the interface index
		}
		line := kind + " " + strings.Join(words, " ")
		owned := true
		mine := false
		switch kind {
		case "link":
			name, _, _ := strings.Cut(strings.TrimSuffix(words[0], ":"), "@")
			if name == sim.Spare || functionName.MatchString(name) {
				continue // the agent only borrows these devices
			}
			mine = ours[name] || strings.Contains(rest, "alias "+ourMark+":")
			ours[name] = mine
			owned = has(datapath.KindLink, func(t string) bool { return strings.HasPrefix(t, "dev "+name+" ") })
			line = "link " + name
		case "address":
			a, _, _ := strings.Cut(words[2], "/")
			ip, err := netip.ParseAddr(a)
			if err != nil || (ip.IsLinkLocalUnicast() && ip.Is6()) {
				continue // the kernel assigns link-local addresses
			}
			mine = ours[words[0]] || addrs[a]
			line = "address " + words[2] + " dev " + words[0]
		case "route":
			if strings.Contains(rest, "proto kernel") || strings.Contains(rest, "proto ra") {
				continue // the kernel manages these routes together with addresses and links
			}
			mine = strings.Contains(rest, ourProtocol)
			owned = has(datapath.KindRoute, func(t string) bool {
				// The text of a default route without a next hop names its IP family.
				isDefault := words[0] == "default" && strings.HasPrefix(t, "0.0.0.0/0 ")
				return isDefault || strings.HasPrefix(t, words[0]+" ")
			})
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
			original := line
			if slices.Contains(kubechains.Names, words[1]) {
				original = strings.Replace(line, words[1], kubechains.Template, 1)
			}
			owned = has(datapath.KindIPTables, func(t string) bool { return t == original })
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
			// The tables of the families ip and ip6 belong to iptables, whose rules are checked above.
			mine = strings.HasPrefix(words[len(words)-1], ourMark) || words[1] == "ip" || words[1] == "ip6"
			if link, ok := strings.CutPrefix(words[len(words)-1], ourMark+"-guard-"); ok {
				owned = has(datapath.KindLink, func(t string) bool { return strings.HasPrefix(t, "dev "+link+" ") })
			}
		case "ovsport":
			name, ids, _ := strings.Cut(rest, ",")
			mine = strings.Contains(ids, ourMark+"-")
			// A tunnel port has no device, so a link with the same name belongs to other software, such as a VPN.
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
