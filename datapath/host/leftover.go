package host

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
)

// Leftover is a piece of host state that Antrea's agent left behind, represented by the command that removes it.
// Towtank's agent never installs such state, and only removes it.
type Leftover struct {
	Order   int // position in the order of removal, from 1
	Command string
}

// AntreaPrefix is the name prefix of the chains and ipsets that Antrea's agent creates.
const AntreaPrefix = "ANTREA-"

// antreaMAC is the virtual MAC address of Antrea's neighbour entries on the gateway.
const antreaMAC = "aa:bb:cc:dd:ee:ff"

// IsAntreaLink reports whether name is one of Antrea's Egress or WireGuard links, which Towtank does not take over.
func IsAntreaLink(name string) bool {
	return name == "antrea-egress0" || strings.HasPrefix(name, "antrea-ext.") || name == "antrea-wg0"
}

// serviceNextHops are the virtual next hops through which the host reaches Services.
var serviceNextHops = []string{"169.254.0.253", "fc01::aabb:ccdd:eeff"}

// antreaSets lists Antrea's ipsets whose names do not start with AntreaPrefix.
var antreaSets = []string{
	"LOCAL-FLEXIBLE-IPAM-POD-IP", "LOCAL-FLEXIBLE-IPAM-POD-IP6", "CLUSTER-NODE-IP", "CLUSTER-NODE-IP6",
}

// isAntreaTable reports whether name is the number of one of Antrea's route tables. Antrea uses these tables for Egress
// IPs with their own subnet, and for replies to Pods of other nodes.
func isAntreaTable(name string) bool {
	n, err := strconv.Atoi(name)
	return err == nil && ((n >= 101 && n <= 120) || n == 141)
}

// Leftovers finds the state that Antrea's agent left on the host, and returns it in the order of removal. The caller
// passes the names of the host's links, and a function that runs a command on the host and returns the output.
//
// The result is empty unless the host has a link, chain or ipset of Antrea. These three come last in the order, so that
// an interrupted removal is detected and resumed.
func Leftovers(linkNames []string, families []Family, run func(command string) (string, error)) ([]Leftover, error) {
	l := leftoverFinder{run: run}
	var last []string
	for _, f := range families {
		last = append(last, l.chainCommands(map[Family]string{V4: "iptables", V6: "ip6tables"}[f])...)
	}
	l.forEachLine("ipset save", func(w []string) {
		if len(w) > 1 && w[0] == "create" &&
			(strings.HasPrefix(w[1], AntreaPrefix) || slices.Contains(antreaSets, w[1])) {
			last = append(last, "ipset destroy "+w[1])
		}
	})
	if len(last) == 0 && !slices.ContainsFunc(linkNames, IsAntreaLink) {
		return nil, l.err
	}
	for _, f := range families {
		l.addRouting(map[Family]string{V4: "ip", V6: "ip -6"}[f])
	}
	for _, link := range linkNames {
		if IsAntreaLink(link) {
			l.add("ip link del " + link)
		}
	}
	for _, command := range last {
		l.add(command)
	}
	return l.list, l.err
}

// addRouting appends to l.list the commands that remove Antrea's policy rules, routes and neighbours. The argument
// ipCommand is "ip" for IPv4, or "ip -6" for IPv6.
func (l *leftoverFinder) addRouting(ipCommand string) {
	after := func(w []string, word string) string {
		if i := slices.Index(w, word); i >= 0 && i+1 < len(w) {
			return w[i+1]
		}
		return ""
	}
	l.forEachLine(ipCommand+" rule show", func(w []string) {
		if table := after(w, "lookup"); isAntreaTable(table) && after(w, "fwmark") != "" {
			l.add(ipCommand + " rule del pref " + strings.TrimSuffix(w[0], ":"))
			l.add(ipCommand + " route flush table " + table)
		}
	})
	l.forEachLine(ipCommand+" route show", func(w []string) {
		if dev := after(w, "dev"); strings.HasPrefix(dev, "antrea-") && after(w, "proto") != "kernel" {
			l.add(ipCommand + " route del " + w[0] + " dev " + dev)
		}
	})
	l.forEachLine(ipCommand+" neigh show", func(w []string) {
		fromAntrea := after(w, "lladdr") == antreaMAC && slices.Contains(w, "PERMANENT")
		// Keep the next hop of Services: our agent uses the same address, and gives it another MAC.
		if fromAntrea && !slices.Contains(serviceNextHops, w[0]) {
			l.add(ipCommand + " neigh del " + w[0] + " dev " + after(w, "dev"))
		}
	})
}

// leftoverFinder collects the commands that remove Antrea's state from the host, for Leftovers. After the first error
// it runs no more commands.
type leftoverFinder struct {
	run  func(string) (string, error)
	list []Leftover
	err  error
}

func (l *leftoverFinder) add(command string) {
	l.list = append(l.list, Leftover{Order: len(l.list) + 1, Command: command})
}

// forEachLine runs a command, and calls f with the words of each non-empty line of the output. It records a failure in
// l.err, and does nothing if l.err is already set.
func (l *leftoverFinder) forEachLine(command string, f func(words []string)) {
	if l.err != nil {
		return
	}
	out, err := l.run(command)
	if err != nil {
		l.err = fmt.Errorf("looking for what Antrea left: %w", err)
		return
	}
	for line := range strings.Lines(out) {
		if w := strings.Fields(line); len(w) > 0 {
			f(w)
		}
	}
}

// chainCommands returns the commands that remove Antrea's chains. The argument tool is "iptables" or "ip6tables". The
// commands first delete the jumps to the chains, then flush the chains, and finally delete the chains.
func (l *leftoverFinder) chainCommands(tool string) []string {
	table := ""
	var jumps, flushes, chains []string
	l.forEachLine(tool+"-save", func(w []string) {
		inAntreaChain := len(w) > 1 && strings.HasPrefix(w[1], AntreaPrefix)
		switch name, isChain := strings.CutPrefix(w[0], ":"); {
		case strings.HasPrefix(w[0], "*"):
			table = w[0][1:]
		case isChain && strings.HasPrefix(name, AntreaPrefix):
			flushes = append(flushes, fmt.Sprintf("%s -t %s -F %s", tool, table, name))
			chains = append(chains, fmt.Sprintf("%s -t %s -X %s", tool, table, name))
		case w[0] == "-A" && !inAntreaChain && strings.Contains(strings.Join(w, " "), " -j "+AntreaPrefix):
			jumps = append(jumps, fmt.Sprintf("%s -t %s -D %s", tool, table, strings.Join(w[1:], " ")))
		}
	})
	return slices.Concat(jumps, flushes, chains)
}

// ParseLeftover parses the format of Leftover.String.
func ParseLeftover(text string) (Leftover, error) {
	order, command, ok := strings.Cut(text, ": ")
	n, err := strconv.Atoi(order)
	if err != nil || !ok {
		return Leftover{}, fmt.Errorf("leftover %q: want NUMBER: COMMAND", text)
	}
	return Leftover{Order: n, Command: command}, nil
}

// Kind returns datapath.KindLeftover.
func (Leftover) Kind() datapath.Kind { return datapath.KindLeftover }

// Key identifies the Leftover by its Order and Command. Order comes first, so that keys sort in the order of removal.
func (l Leftover) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindLeftover, Name: fmt.Sprintf("%04d %s", l.Order, l.Command)}
}

// String returns "ORDER: COMMAND".
func (l Leftover) String() string { return fmt.Sprintf("%d: %s", l.Order, l.Command) }
