//go:build linux

package fidelity

import (
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"towtank/sim/packet"
)

// runOnBoth runs the commands on the model and on Linux. All of them must succeed.
func runOnBoth(t *testing.T, model *modelRouter, real *kernelRouter, commands ...string) {
	t.Helper()
	for _, c := range commands {
		if err := errors.Join(model.do(c), real.do(c)); err != nil {
			t.Fatalf("%s: %v", c, err)
		}
	}
}

// The agent takes the first usable address of its transport interface, so the model must list them as Linux does.
func TestAddressOrderMatchesLinux(t *testing.T) {
	needRoot(t)
	model := newModelRouter()
	real := newKernelRouter(t)
	defer real.close()
	for _, c := range []string{
		"ip addr add 10.1.0.5/24 dev r1", "ip addr add 10.1.0.2/24 dev r1", "ip addr add 10.0.0.9/24 dev r1",
		"ip -6 addr add fd01::5/64 dev r1 nodad", "ip -6 addr add fd01::9/64 dev r1 nodad",
		"ip -6 addr add fe80::7/64 dev r1 nodad", "ip -6 addr add 2001:db8::1/128 dev r1 nodad",
		"ip -6 addr add fd01::2/64 dev r1 nodad", "ip -6 addr del fd01::9/64 dev r1",
	} {
		runOnBoth(t, model, real, c)
		out, err := exec.Command("ip", "-n", real.name, "-o", "addr", "show", "dev", "r1").Output()
		if err != nil {
			t.Fatal(err)
		}
		var want []netip.Prefix
		for line := range strings.Lines(string(out)) {
			want = append(want, netip.MustParsePrefix(strings.Fields(line)[3]))
		}
		var got []netip.Prefix
		for _, a := range model.n.ListAddresses("r1") {
			got = append(got, a.Prefix)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("after %s\nthe model lists %v\nLinux lists %v", c, got, want)
		}
	}
}

// A node has a private card r1, a public card r2, and Pods behind r3. Wherever the default route is, the model and
// Linux must masquerade with the same address, and the reverse path filter must drop the same packets.
func TestTwoCardsMatchLinux(t *testing.T) {
	needRoot(t)
	for card := range 2 {
		for _, filter := range []int{1, 2} {
			t.Run(fmt.Sprintf("default=%s,rp_filter=%d", linkName(card), filter), func(t *testing.T) {
				compareTwoCards(t, card, filter)
			})
		}
	}
}

func compareTwoCards(t *testing.T, defaultCard, filter int) {
	model := newModelRouter()
	real := newKernelRouter(t)
	defer real.close()
	for i := range routerLinks {
		runOnBoth(t, model, real, fmt.Sprintf("ip addr add 10.%d.0.1/24 dev %s", i+1, linkName(i)),
			fmt.Sprintf("ip neigh add 10.%d.0.2 lladdr %s dev %s nud permanent", i+1, peerMAC(i), linkName(i)))
	}
	runOnBoth(t, model, real, "sysctl -w net.ipv4.ip_forward=1",
		fmt.Sprintf("sysctl -w net.ipv4.conf.all.rp_filter=%d", filter),
		fmt.Sprintf("sysctl -w net.ipv4.conf.r1.rp_filter=%d", filter),
		fmt.Sprintf("sysctl -w net.ipv4.conf.r2.rp_filter=%d", filter),
		fmt.Sprintf("ip route add default via 10.%d.0.2", defaultCard+1),
		"iptables -t nat -A POSTROUTING -d 192.0.2.9 -j SNAT --to-source 10.1.0.50",
		"iptables -t nat -A POSTROUTING -s 10.3.0.0/24 -j MASQUERADE")
	const pods = 2
	otherCard := 1 - defaultCard
	for _, c := range []struct {
		link     int
		from, to string
		passes   bool
	}{
		{pods, "10.3.0.2:2000", "10.1.0.2:80", true},
		{pods, "10.3.0.2:2001", "10.2.0.2:80", true},
		{pods, "10.3.0.2:2002", "192.0.2.1:80", true},
		{pods, "10.3.0.2:2003", "192.0.2.9:80", true},
		{defaultCard, "192.0.2.9:80", "10.1.0.50:2003", true},
		{otherCard, "192.0.2.9:80", "10.1.0.50:2003", filter == 2},
		{otherCard, "192.0.2.1:2004", "10.3.0.2:80", filter == 2},
	} {
		p := udp(c.from, c.to)
		p.EthSrc, p.EthDst = peerMAC(c.link), routerMAC(c.link)
		frame, err := packet.Marshal(&p)
		if err != nil {
			t.Fatal(err)
		}
		got, want := texts(model.send(c.link, frame)), texts(real.send(c.link, frame))
		if !slices.Equal(got, want) || (len(want) == 1) != c.passes {
			t.Errorf("%+v\nout of the model: %q\nout of Linux: %q", c, got, want)
		}
	}
}
