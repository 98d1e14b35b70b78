package sim

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
)

// This file simulates a node on which Antrea's agent ran until now, to test a migration to Towtank. It takes the
// objects that Towtank's agent has installed, and rewrites them with Antrea's names, external IDs, tables, cookies and
// addresses. Only the mechanism that gives a packet its Egress IP stays Towtank's, because Antrea's needs the kernel
// datapath.

// Names of Antrea's gateway port, tunnel port and Egress device.
const (
	antreaGateway = "antrea-gw0"
	antreaTunnel  = "antrea-tun0"
	antreaEgress  = "antrea-egress0"
)

// antreaTables maps the numbers of Towtank's flow tables to those of Antrea's equivalent tables. The tables for
// policies and secondary interfaces have no entry. Some of Antrea's numbers belong to a different table in Towtank.
var antreaTables = map[int]int{
	0: 0, 1: 1, 2: 2, 3: 4, 10: 3, 20: 5, 21: 6, 22: 7, 30: 8, 31: 9, 32: 10, 33: 11, 35: 12, 36: 13, 40: 17, 41: 18,
	42: 19, 43: 20, 50: 21, 51: 22, 60: 23, 61: 28, 70: 29,
	23: 14, 24: 15, 34: 34, 37: 37, 38: 38, // Antrea has nothing like these, so they get numbers that it does not use
}

var (
	flowTables = regexp.MustCompile(`(table=|goto_table:|resubmit\(,)(\d+)`)
	flowCookie = regexp.MustCompile(`cookie=0x[0-9a-f]+`)
	groupID    = regexp.MustCompile(`(group_id=|group:)(\d+)`)
)

// antreaCookie is the cookie that all flows get when a node is converted to Antrea's layout. It is a realistic value:
// Antrea's agent uses it for Service flows after the agent's fifth start.
const antreaCookie = "cookie=0x5030000000000"

// Antrea returns shell commands that convert a Towtank node into a node as Antrea's agent would have left it, to test a
// migration. objs are the objects that Towtank's agent has installed. Stop that agent before running the commands, and
// afterwards run AntreaInPod in each Pod.
func Antrea(objs []datapath.Object) ([]string, error) {
	a := &antreaConverter{
		groups:    map[string]int{},
		egressIPs: map[string]bool{},
		own:       map[string]bool{},
		marks:     markReplacer(objs),
	}
	for _, o := range objs {
		switch o := o.(type) {
		case *ovsdb.Port:
			switch o.Role() {
			case ovsdb.RoleGateway:
				a.gateway, a.mac = o, "02"+o.MAC()[2:]
			case ovsdb.RoleTunnel:
				a.tunnel = o
			}
		case *openflow.Group:
			a.groups[strconv.FormatUint(uint64(o.ID()), 10)] = len(a.groups) + 1
		}
	}
	if a.gateway == nil {
		return nil, fmt.Errorf("the node has no gateway port: no agent ran there")
	}
	a.convertBridge(objs)
	a.convertHost(objs)
	return a.commands, a.err
}

// AntreaInPod is a shell command that makes a Pod forget the old MAC address of its gateway. Run it in each Pod of a
// node that the commands from [Antrea] have converted.
const AntreaInPod = "ip neigh flush dev eth0"

// antreaConverter builds the result of the function Antrea: the commands that convert a Towtank node to the layout of
// Antrea's agent.
type antreaConverter struct {
	gateway, tunnel *ovsdb.Port
	mac             string         // Antrea's MAC address for the gateway
	groups          map[string]int // Antrea's group ID by Towtank's
	egressIPs, own  map[string]bool
	marks           *strings.Replacer
	commands        []string
	err             error
}

var egressMark = regexp.MustCompile(`mark 0x([0-9a-f]+)/0x1fff`)

// markReplacer returns a Replacer that changes each Egress packet mark above 255 in objs to the lowest unused mark.
// Antrea has only 255 marks, but Towtank uses higher marks while Antrea's leftovers are still on the node.
func markReplacer(objs []datapath.Object) *strings.Replacer {
	used := map[uint64]bool{}
	for _, o := range objs {
		for _, m := range egressMark.FindAllStringSubmatch(o.String(), -1) {
			mark, _ := strconv.ParseUint(m[1], 16, 16) // it has no more digits
			used[mark] = true
		}
	}
	var pairs []string
	low := uint64(1)
	for _, mark := range slices.Sorted(maps.Keys(used)) {
		if mark < 256 {
			continue
		}
		for used[low] {
			low++
		}
		used[low] = true
		for _, text := range []string{"0x%x/0x1fff", "set_field:0x%x->reg5"} {
			pairs = append(pairs, fmt.Sprintf(text, mark), fmt.Sprintf(text, low))
		}
		pairs = append(pairs, markMAC(mark), markMAC(low))
	}
	return strings.NewReplacer(pairs...)
}

// markMAC returns the source MAC address that carries an Egress mark from the bridge to the host.
func markMAC(mark uint64) string { return fmt.Sprintf("0e:00:00:00:%02x:%02x", mark>>8, mark&0xff) }

func (a *antreaConverter) add(format string, args ...any) {
	a.commands = append(a.commands, fmt.Sprintf(format, args...))
}

// translateNames replaces Towtank's names, marks and MAC addresses in text with Antrea's, and removes Towtank's route
// protocol and routing tables.
func (a *antreaConverter) translateNames(text string) string {
	text = strings.NewReplacer(" proto 116", "", " table 11600", "", " table 11856", "").Replace(a.marks.Replace(text))
	return strings.NewReplacer("TOWTANK-", "ANTREA-", "towtank-", "antrea-",
		" "+a.gateway.Name()+" ", " "+antreaGateway+" ", a.gateway.MAC(), a.mac,
		"0e:01:00:00:00:01", "aa:bb:cc:dd:ee:ff").Replace(text)
}

// convertBridge appends the commands that rewrite the OVS ports, groups and flows among objs in Antrea's layout.
func (a *antreaConverter) convertBridge(objs []datapath.Object) {
	a.add("ovs-ofctl -O OpenFlow15 del-flows %s", Bridge)
	a.add("ovs-ofctl -O OpenFlow15 del-groups %s", Bridge)
	// In one transaction: there cannot be two tunnel ports.
	line := fmt.Sprintf(`ovs-vsctl del-port %s %s -- add-port %s %s external_ids:antrea-type=gateway -- `+
		`set Interface %s type=internal ofport_request=%d mtu_request=%d 'mac="%s"'`, Bridge, a.gateway.Name(), Bridge,
		antreaGateway, antreaGateway, a.gateway.OFPortRequest(), a.gateway.MTURequest(), a.mac)
	if t := a.tunnel; t != nil {
		line += fmt.Sprintf(" -- del-port %s %s -- add-port %s %s external_ids:antrea-type=tunnel -- "+
			"set Interface %s type=%s ofport_request=%d options:key=flow options:remote_ip=flow", Bridge, t.Name(),
			Bridge, antreaTunnel, antreaTunnel, t.Type(), t.OFPortRequest())
	}
	a.add("%s", line)
	for _, o := range objs {
		p, ok := o.(*ovsdb.Port)
		if !ok || p.ExternalID("towtank-container-id") == "" {
			continue
		}
		var ips []string
		for _, ip := range strings.Fields(p.ExternalID("towtank-ips")) {
			ip, _, _ = strings.Cut(ip, "/")
			ips = append(ips, ip)
		}
		a.add(`ovs-vsctl clear Port %s external_ids -- set Port %s external_ids:antrea-type=container `+
			`'external_ids:attached-mac="%s"' 'external_ids:ip-address="%s"' 'external_ids:container-id="%s"' `+
			`'external_ids:pod-name="%s"' 'external_ids:pod-namespace="%s"'`, p.Name(), p.Name(),
			p.ExternalID("towtank-mac"), strings.Join(ips, ","), p.ExternalID("towtank-container-id"),
			p.ExternalID("towtank-pod"),
			p.ExternalID("towtank-namespace"))
	}
	for kind, command := range slices.All([]string{"add-group", "add-flow"}) {
		for _, o := range objs {
			if f, ok := o.(*openflow.Flow); ok && (unit.IsGuardCookie(f.Cookie()) || unit.IsDomainsCookie(f.Cookie())) {
				continue // Antrea's policy flows are not modelled, so all traffic is allowed until the takeover
			}
			if f, ok := o.(*openflow.Flow); ok && f.Cookie() == unit.CookieOf(unit.Observe.Of(unit.Only)) {
				continue // Antrea copies no connections to its agent
			}
			if o.Kind() == []datapath.Kind{datapath.KindGroup, datapath.KindFlow}[kind] {
				a.add("ovs-ofctl -O OpenFlow15 %s %s '%s'", command, Bridge, a.translateLayout(o.String()))
			}
		}
	}
}

// translateLayout rewrites the text of a flow or group with Antrea's names, table numbers, group IDs and cookie.
func (a *antreaConverter) translateLayout(text string) string {
	text = flowTables.ReplaceAllStringFunc(a.translateNames(text), func(s string) string {
		m := flowTables.FindStringSubmatch(s)
		n, _ := strconv.Atoi(m[2])
		to, ok := antreaTables[n]
		if !ok {
			a.err = fmt.Errorf("Antrea has no table that does what ours with the number %d does", n)
		}
		return m[1] + strconv.Itoa(to)
	})
	text = groupID.ReplaceAllStringFunc(text, func(s string) string {
		m := groupID.FindStringSubmatch(s)
		return m[1] + strconv.Itoa(a.groups[m[2]])
	})
	return flowCookie.ReplaceAllString(text, antreaCookie)
}

// convertHost appends the commands that rewrite the host objects among objs in Antrea's layout: links, addresses,
// sysctls, neighbours, routes, routing rules, ipsets and iptables rules.
func (a *antreaConverter) convertHost(objs []datapath.Object) {
	a.add("ip link set %s up", antreaGateway)
	sections := map[datapath.Kind][]string{}
	for _, o := range objs {
		sections[o.Kind()] = append(sections[o.Kind()], o.String())
	}
	for _, t := range sections[datapath.KindLink] {
		if w := strings.Fields(t); w[1] != a.gateway.Name() || w[1] == antreaGateway {
			a.add(`ip link set dev %s alias "" group default`, w[1])
		}
	}
	for _, t := range sections[datapath.KindAddress] {
		w := strings.Fields(t)
		if w[2] == a.gateway.Name() {
			a.add("ip addr replace %s dev %s", w[0], antreaGateway)
			continue
		}
		if strings.Contains(w[2], ".") {
			a.err = fmt.Errorf("found Egress IP %s on %s, a VLAN: what Antrea leaves there is not known", w[0], w[2])
		}
		if len(a.egressIPs) == 0 {
			a.add("ip link add %s type bridge", antreaEgress) // a dummy device, where the kernel has those
		}
		a.egressIPs[w[0]] = true
		a.add("ip addr del %s dev %s", w[0], w[2])
		a.add("ip addr add %s dev %s", w[0], antreaEgress)
	}
	for _, t := range sections[datapath.KindSysctl] {
		if name, value, ok := strings.Cut(t, " = "); ok && strings.Contains(name, "."+a.gateway.Name()+".") {
			a.add("sysctl -w %s=%s", strings.Replace(name, "."+a.gateway.Name()+".", "."+antreaGateway+".", 1), value)
		}
	}
	for _, t := range sections[datapath.KindNeighbour] {
		if strings.HasPrefix(t, "proxy ") { // Antrea's agent answers these requests itself, without an entry
			a.add("ip neigh del %s", a.translateNames(t))
			continue
		}
		a.add("ip neigh replace %s", a.translateNames(t))
	}
	// The routes to the virtual next hops come first, because other routes need them. The kernel creates the remaining
	// routes that have no next hop.
	for _, t := range sections[datapath.KindRoute] {
		isVirtual := strings.HasPrefix(t, "169.254.") || strings.HasPrefix(t, "fc01:")
		if isVirtual && !strings.Contains(t, " via ") {
			a.add("ip route replace %s", a.translateNames(t))
		}
	}
	for _, t := range sections[datapath.KindRoute] {
		if strings.Contains(t, " via ") {
			a.add("ip route replace %s", a.translateNames(t))
		}
	}
	for _, t := range sections[datapath.KindRule] {
		ip := "ip"
		if rest, v6 := strings.CutPrefix(t, "-6 "); v6 {
			ip = "ip -6"
			t = rest
		}
		pref, _, _ := strings.Cut(t, ":")
		a.add("%s rule del pref %s", ip, pref)
		a.add("%s route flush table 11600", ip)
	}
	for _, t := range slices.Concat(sections[datapath.KindIPSet], sections[datapath.KindIPSetEntry]) {
		a.add("ipset %s", a.translateNames(t))
	}
	a.convertNetfilter(sections[datapath.KindIPTables])
	for _, t := range sections[datapath.KindIPSet] {
		a.add("ipset destroy %s", strings.Fields(t)[1])
	}
}

// convertNetfilter adds the commands that create Antrea's iptables chains and rules, and then remove Towtank's. Rules
// that jump to a Towtank chain are removed before the chain.
func (a *antreaConverter) convertNetfilter(list []string) {
	var chains, rules, hooks, jumps, flushes, removals []string
	for _, t := range list {
		w := strings.Fields(t) // iptables -t TABLE -A CHAIN …
		tool := strings.Join(w[:3], " ")
		op := w[3]
		ours := strings.HasPrefix(w[4], "TOWTANK-")
		switch {
		case op == "-N":
			chains = append(chains, a.translateNames(t))
			flushes = append(flushes, tool+" -F "+w[4])
			removals = append(removals, tool+" -X "+w[4])
		case ours:
			rules = append(rules, a.translateNames(t))
		default:
			insert := strings.Replace(a.translateNames(t), " -A ", " -I ", 1)
			hooks = slices.Insert(hooks, 0, insert) // -I reverses them again
			jumps = append(jumps, strings.Replace(t, " -A ", " -D ", 1))
		}
	}
	a.commands = slices.Concat(a.commands, chains, rules, hooks, jumps, flushes, removals)
}

// TakenOver reports whether the node has ever been converted to Antrea's layout, by the operation "antrea" of
// World.AgentOp. The ports of such a node keep Antrea's names.
func (n *Node) TakenOver() bool { return n.antrea }

// leaveToAntrea kills the node's agent, and converts the node to the state in which Antrea's agent would have left it.
// If the node was converted before and cannot be converted again, it only kills the agent.
func (w *World) leaveToAntrea(n *Node) error {
	if !n.up || !n.ovsUp {
		return fmt.Errorf("node %s: it is off, or Open vSwitch is", n.name)
	}
	commands, err := Antrea(n.Dump())
	if err != nil && n.antrea {
		w.killAgent(n, "Antrea's has left the node before, and ours has not taken it over since")
		return nil
	}
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	w.killAgent(n, "Antrea's takes its place")
	for _, c := range commands {
		if _, err := w.Exec(n, c); err != nil {
			return err
		}
	}
	n.ipam = newHostLocal(n.podCIDRs) // Antrea records its allocations in separate files
	n.antrea = true
	n.antreaPorts = map[string]bool{}
	for _, p := range n.sw.Ports() {
		n.antreaPorts[p.Name] = true
	}
	for _, s := range kubeletOf(w).Sandboxes() {
		if s.Node == n.name && s.Runs() {
			if _, err := s.Net.Exec(AntreaInPod); err != nil {
				return err
			}
		}
	}
	return nil
}
