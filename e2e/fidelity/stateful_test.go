//go:build linux

package fidelity

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"towtank/sim/packet"
)

// This tests the iptables matches that kube-proxy needs. The model and Linux must accept and print the same rules,
// delete a list of -m recent at the same moment, and match about the same share of packets with -m statistic.
func TestStatefulMatchesBehaveLikeLinux(t *testing.T) {
	if err := checkRootAndTools(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	model := newModelRouter()
	linux := newKernelRouter(t)
	defer linux.close()
	do := func(accepted bool, command string) {
		t.Helper()
		if a, b := model.do(command), linux.do(command); (a == nil) != accepted || (b == nil) != accepted {
			t.Fatalf("%s: the model says %v, Linux %v; want accepted=%t", command, a, b, accepted)
		}
	}
	do(true, "sysctl -w net.ipv4.ip_forward=1")
	for i := range 2 {
		do(true, fmt.Sprintf("ip addr add %s/24 dev %s", onLink(i, false, 1), linkName(i)))
		do(true, fmt.Sprintf("ip neigh add %s lladdr %s dev %s nud permanent", onLink(i, false, 2), peerMAC(i),
			linkName(i)))
	}
	forwarded := func(count int, port uint16) (byModel, byLinux int) {
		p := &packet.Packet{EthSrc: peerMAC(0), EthDst: routerMAC(0), TTL: 64, SrcPort: 2000, DstPort: port}
		p.SetIPs(netip.MustParseAddr(onLink(0, false, 2)), netip.MustParseAddr(onLink(1, false, 2)))
		p.Proto = packet.ProtoUDP
		frame, err := packet.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		for range count {
			byModel += len(texts(model.send(0, frame)))
			byLinux += len(texts(linux.send(0, frame)))
		}
		return byModel, byLinux
	}
	expect := func(when string, port uint16, want int) {
		t.Helper()
		if a, b := forwarded(1, port); a != want || b != want {
			t.Errorf("%s: the model forwards %d packets, Linux %d; want %d", when, a, b, want)
		}
	}
	restore := func(rules ...string) string {
		return "iptables-restore --noflush\n*filter\n:OWN - [0:0]\n" + strings.Join(append(rules, "COMMIT"), "\n")
	}
	do(true, restore("-A FORWARD -j OWN"))
	do(false, restore("-A OWN -j MISSING"))
	do(false, restore("-X OWN"))
	do(false, restore("-A OWN -m recent --name a --rcheck --reap"))
	do(false, restore("-A OWN -m recent --name a --set --seconds 5"))
	do(false, restore("-A OWN -m statistic --mode random --probability 1.5"))

	const counted = "-A OWN -m nfacct --nfacct-name dropped -j DROP"
	do(false, restore(counted))
	model.n.AddCounter("dropped")
	addCounter(t, linux.name, "dropped")
	do(true, restore(counted))
	expect("nfacct", 80, 0)

	affinity := restore("-A OWN -m recent --name a --rcheck --seconds 600 --reap -j DROP",
		"-A OWN -m udp -p udp --dport 81 -m recent --name a --set")
	do(true, affinity)
	expect("a source that is not in the list", 80, 1)
	expect("the packet that adds the source", 81, 1)
	expect("a source in the list", 80, 0)
	do(true, affinity)
	expect("after the rules were replaced", 80, 0)

	do(true, restore("-A OWN -m recent --name b --set -m statistic --mode random --probability 0.3333333333 -j DROP"))
	printed, err := model.n.Exec("iptables -S OWN")
	if err != nil {
		t.Fatal(err)
	}
	if err := linux.do(fmt.Sprintf(`test "$(echo $(iptables -S OWN))" = %q`,
		strings.Join(strings.Fields(printed), " "))); err != nil {
		t.Errorf("Linux does not print %s", printed)
	}
	// The mean is 200, and the bounds are five standard deviations away.
	if a, b := forwarded(300, 80); min(a, b) < 159 || max(a, b) > 241 {
		t.Errorf("of 300 packets, the model forwards %d and Linux %d; want about 200", a, b)
	}
	do(true, affinity)
	expect("after no rule named the list", 80, 1)
}

// addCounter does what "nfacct add" does, in a named network namespace.
func addCounter(t *testing.T, namespace, name string) {
	t.Helper()
	ns, err := netns.GetFromName(namespace)
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	socket, err := nl.GetNetlinkSocketAt(ns, netns.None(), unix.NETLINK_NETFILTER)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_ACCT<<8, unix.NLM_F_CREATE|unix.NLM_F_ACK)
	req.Sockets = map[int]*nl.SocketHandle{unix.NETLINK_NETFILTER: {Socket: socket}}
	req.AddData(&nl.Nfgenmsg{Version: nl.NFNETLINK_V0})
	const nameAttribute = 1 // NFACCT_NAME
	req.AddData(nl.NewRtAttr(nameAttribute, nl.ZeroTerminated(name)))
	if _, err := req.Execute(unix.NETLINK_NETFILTER, 0); err != nil {
		t.Fatalf("adding the nfacct counter %s: %v", name, err)
	}
}
