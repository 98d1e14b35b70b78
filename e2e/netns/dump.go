//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strings"

	"towtank/agent/inspect"
	"towtank/agent/shell"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// writes counts the controller's API writes since the scenario's last "mark" step. If the function match is not nil, it
// filters the writes: it receives the names of the units of work that caused a write, and returns true to count that
// write. The result's counts of switch writes, host writes and packet-ins are always 0.
func (o *controller) writes(match func([]string) bool) runner.Writes {
	n := 0
	for _, e := range o.c.api.MarkedJournal(sim.ControllerName) {
		if match == nil || match(e.Units) {
			n++
		}
	}
	return runner.Writes{Count: map[string]int{shell.SeamSwitch: 0, shell.SeamHost: 0, shell.SeamAPI: n,
		"packet-in": 0}}
}

// These are the commands whose output Dump prints for the switch and for the host.
var (
	dumpSwitch = []string{
		"ovs-ofctl -O OpenFlow15 --no-stats --no-names dump-flows " + bridge,
		"ovs-ofctl -O OpenFlow15 dump-groups " + bridge,
		"ovs-ofctl -O OpenFlow15 dump-meters " + bridge,
		"ovs-vsctl show",
	}
	dumpHost = []string{
		"ip -d link", "ip addr", "ip rule", "ip -6 rule", "ip route show table all", "ip -6 route show table all",
		"ip neigh",
		"ip -6 neigh",
		"iptables-save", "ip6tables-save", "ipset save",
	}
)

func (c *cluster) Dump(node, what string) (string, error) {
	var b strings.Builder
	err := c.onMachine(node, "dump", func(m *machine) error {
		var errs []error
		run := func(title string, commands []string) {
			fmt.Fprintf(&b, "# %s: %s\n", m.name, title)
			for _, command := range commands {
				out, err := m.exec(command)
				errs = append(errs, err)
				b.WriteString(out)
			}
		}
		if what == "switch" || what == "" {
			run("switch", dumpSwitch)
		}
		if what == "host" || what == "" {
			run("host", dumpHost)
		}
		if what == "store" || what == "" {
			errs = append(errs, m.dumpStore(&b))
		}
		return errors.Join(errs...)
	})
	return b.String(), err
}

func (m *machine) dumpStore(b *strings.Builder) error {
	units, err := m.store()
	fmt.Fprintf(b, "# %s: store\n", m.name)
	for i := range units {
		units[i].Print(b, "")
	}
	return err
}

func (c *cluster) Service(node, of string, client netip.Addr) (s inspect.Service, err error) {
	query := url.Values{"of": {of}}
	if client.IsValid() {
		query.Set("from", client.String())
	}
	err = c.onMachine(node, "get", func(m *machine) error { return m.getJSON("/service?"+query.Encode(), &s) })
	return s, err
}
