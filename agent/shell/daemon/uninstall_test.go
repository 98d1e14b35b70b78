//go:build linux

package daemon_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"towtank/agent/shell/daemon"
)

// TestUninstallLeavesTheNodeAsItWas compares what the tools of a node print before its first agent and after an
// uninstall, with a Pod that is still wired.
func TestUninstallLeavesTheNodeAsItWas(t *testing.T) {
	node := newNode(t, "uninstall")
	look := func() string {
		var out strings.Builder
		vsctl := "ovs-vsctl --db=unix:" + node.options.Database
		for _, command := range []string{
			"ip -o link", "ip -o addr", "ip route show table all", "ip -6 route show table all",
			"ip rule", "ip -6 rule",
			"iptables-save", "ip6tables-save", "ipset list -n", "nft list tables", vsctl + " list-ports br-int",
			vsctl + " get Bridge br-int flow_tables",
			"sysctl net.ipv4.ip_forward net.ipv4.conf.eth0.rp_filter net.ipv6.conf.all.forwarding",
		} {
			out.WriteString("$ " + command + "\n")
			for line := range strings.Lines(node.run(t, strings.Fields(command)...)) {
				// Comments have the time; link-local addresses come a moment after their link.
				if !strings.HasPrefix(line, "#") && !strings.Contains(line, "fe80::") {
					out.WriteString(line)
				}
			}
		}
		return out.String()
	}
	for _, table := range []string{"mangle", "nat", "filter"} { // the first use of a table creates its empty chains
		node.run(t, "iptables", "-t", table, "-P", "OUTPUT", "ACCEPT")
	}
	before := look()
	stop := start(t, node.options)
	pod := namespace(t, node.name+"-web")
	if a := call(node.options.Socket, "ADD", pod, "web", nil); a.Code != 0 {
		t.Fatalf("ADD: %+v", a)
	}
	settled(t, node.options.StatusSocket, node.api)
	stop()
	if look() == before {
		t.Fatal("the agent left nothing on the node: this test compares the wrong things")
	}
	node.options.Settings = nil // the command reads none
	if err := daemon.Uninstall(t.Context(), node.options); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(before, look()); diff != "" {
		t.Errorf("the node before the agent (-) and after the uninstall (+):\n%s", diff)
	}
}

// If Open vSwitch was removed first or never ran, Uninstall still succeeds and cleans up the host.
func TestUninstallWithoutOpenVSwitch(t *testing.T) {
	node := newNode(t, "uninstall-late")
	stop := start(t, node.options)
	settled(t, node.options.StatusSocket, node.api)
	stop()
	o := node.options
	o.Settings = nil
	o.Database = "/nowhere/db.sock"
	o.OpenFlow = "/nowhere/br-int.mgmt"
	o.Control = "/nowhere/vswitchd.ctl"
	if err := daemon.Uninstall(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	if s := node.run(t, "iptables-save"); strings.Contains(s, "TOWTANK") {
		t.Errorf("rules of the agent are left:\n%s", s)
	}
}
