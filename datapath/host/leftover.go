package host

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
)

// Leftover is something that Antrea's agent left on the host, by the command that removes it. It is only ever deleted:
// once the agent has all of its own in place.
type Leftover struct {
	Order   int // in which they can be removed, from 1
	Command string
}

// AntreaPrefix begins the names of the chains and ipsets that Antrea's agent makes.
const AntreaPrefix = "ANTREA-"

// antreaMAC is the address of what it reaches by the gateway.
const antreaMAC = "aa:bb:cc:dd:ee:ff"

// IsAntreaLink reports whether a link is one that only Antrea's agent needs: those of Egress IPs, and of WireGuard.
func IsAntreaLink(name string) bool {
	return name == "antrea-egress0" || strings.HasPrefix(name, "antrea-ext.") || name == "antrea-wg0"
}

// serviceNextHops are the addresses by which a host reaches Services.
var serviceNextHops = []string{"169.254.0.253", "fc01::aabb:ccdd:eeff"}

// antreaSets are its ipsets that have other names.
var antreaSets = []string{
	"LOCAL-FLEXIBLE-IPAM-POD-IP", "LOCAL-FLEXIBLE-IPAM-POD-IP6", "CLUSTER-NODE-IP", "CLUSTER-NODE-IP6",
}

// Route tables of Antrea's agent: of Egress IPs with a subnet of their own, and of answers to Pods of other nodes.
func isAntreaTable(name string) bool {
	n, err := strconv.Atoi(name)
	return err == nil && ((n >= 101 && n <= 120) || n == 141)
}

// Leftovers returns what Antrea's agent left on a host with these links, in the order in which it can be removed: what
// shows that there is something goes last. run runs a command there and returns what it prints.
func Leftovers(links []string, families []Family, run func(command string) (string, error)) ([]Leftover, error) {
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
	if len(last) == 0 && !slices.ContainsFunc(links, IsAntreaLink) {
		return nil, l.err
	}
	for _, f := range families {
		l.addRouting(map[Family]string{V4: "ip", V6: "ip -6"}[f])
	}
	for _, link := range links {
		if IsAntreaLink(link) {
			l.add("ip link del " + link)
		}
	}
	for _, command := range last {
		l.add(command)
	}
	return l.list, l.err
}

// addRouting adds routes and what belongs to them.
func (l *leftoverFinder) addRouting(ip string) {
	after := func(w []string, word string) string {
		if i := slices.Index(w, word); i >= 0 && i+1 < len(w) {
			return w[i+1]
		}
		return ""
	}
	l.forEachLine(ip+" rule show", func(w []string) {
		if table := after(w, "lookup"); isAntreaTable(table) && after(w, "fwmark") != "" {
			l.add(ip + " rule del pref " + strings.TrimSuffix(w[0], ":"))
			l.add(ip + " route flush table " + table)
		}
	})
	l.forEachLine(ip+" route show", func(w []string) {
		if dev := after(w, "dev"); strings.HasPrefix(dev, "antrea-") && after(w, "proto") != "kernel" {
			l.add(ip + " route del " + w[0] + " dev " + dev)
		}
	})
	l.forEachLine(ip+" neigh show", func(w []string) {
		// The next hop of Services has the same address for our agent, which gives it another MAC.
		if after(w, "lladdr") == antreaMAC && slices.Contains(w, "PERMANENT") && !slices.Contains(serviceNextHops, w[0]) {
			l.add(ip + " neigh del " + w[0] + " dev " + after(w, "dev"))
		}
	})
}

type leftoverFinder struct {
	run  func(string) (string, error)
	list []Leftover
	err  error
}

func (l *leftoverFinder) add(command string) {
	l.list = append(l.list, Leftover{Order: len(l.list) + 1, Command: command})
}

// forEachLine calls f with the words of every line that a command prints.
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

// chainCommands returns what removes the chains of Antrea's agent: first what leads there, then their rules, then themselves.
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

// ParseLeftover reads the text of a Leftover.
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

// Key sorts as the things can be removed.
func (l Leftover) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindLeftover, Name: fmt.Sprintf("%04d %s", l.Order, l.Command)}
}

// String returns order and command.
func (l Leftover) String() string { return fmt.Sprintf("%d: %s", l.Order, l.Command) }
