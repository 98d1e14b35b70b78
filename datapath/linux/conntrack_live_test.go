//go:build linux

package linux_test

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"towtank/datapath"
)

// A flush deletes exactly the entries that match the fields set in a tuple. For example, the agent flushes by source
// alone when a Pod's Egress IP changes, and by frontend alone when a Service port is removed.
func TestFlushConntrack(t *testing.T) {
	n := withConntrack(t)
	const udp, icmp, icmp6 = 17, 1, 58
	source := func(s string) netip.Addr { return netip.MustParseAddr(s) }
	to := netip.MustParseAddrPort
	entries := [][]string{
		{
			"-p", "udp", "-s", "10.10.1.2", "-d", "172.18.0.101", "--sport", "40000", "--dport", "8080",
			"-r", "172.18.0.101", "-q", "172.18.0.50", "--reply-port-src", "8080", "--reply-port-dst", "40000",
		},
		{
			"-p", "udp", "-s", "10.10.1.2", "-d", "172.18.0.102", "--sport", "40000", "--dport", "53",
			"-r", "172.18.0.102", "-q", "172.18.0.11", "--reply-port-src", "53", "--reply-port-dst", "40000",
		},
		{
			"-p", "udp", "-s", "10.10.1.3", "-d", "172.18.0.101", "--sport", "40000", "--dport", "8080",
			"-r", "172.18.0.101", "-q", "172.18.0.11", "--reply-port-src", "8080", "--reply-port-dst", "40000",
		},
		{
			"-p", "icmp", "-s", "10.10.1.2", "-d", "172.18.0.101",
			"--icmp-type", "8", "--icmp-code", "0", "--icmp-id", "7",
		},
		{
			"-p", "tcp", "-s", "10.10.1.2", "-d", "172.18.0.101", "--sport", "40000", "--dport", "8080",
			"-r", "172.18.0.101", "-q", "172.18.0.50", "--reply-port-src", "8080", "--reply-port-dst", "40000",
			"--state", "ESTABLISHED",
		},
		{
			"-p", "udp", "-s", "fd00:10:1::2", "-d", "fd00:18::101", "--sport", "40000", "--dport", "8080",
			"-r", "fd00:18::101", "-q", "fd00:18::50", "--reply-port-src", "8080", "--reply-port-dst", "40000",
		},
		{
			"-p", "icmpv6", "-s", "fd00:10:1::2", "-d", "fd00:18::101",
			"--icmpv6-type", "128", "--icmpv6-code", "0", "--icmpv6-id", "7",
		},
	}
	for _, c := range []struct {
		name string
		gone []int // indexes into entries
		by   []datapath.Tuple
	}{
		{"source", []int{0, 1}, []datapath.Tuple{{Proto: udp, Source: source("10.10.1.2")}}},
		{"source of every protocol", []int{0, 1, 3, 4}, []datapath.Tuple{{Source: source("10.10.1.2")}}},
		{"source, ICMP", []int{3}, []datapath.Tuple{{Proto: icmp, Source: source("10.10.1.2")}}},
		{"source of both families", []int{0, 1, 5}, []datapath.Tuple{
			{Proto: udp, Source: source("10.10.1.2")},
			{Proto: udp, Source: source("fd00:10:1::2")},
		}},
		{"source, ICMPv6", []int{6}, []datapath.Tuple{{Proto: icmp6, Source: source("fd00:10:1::2")}}},
		{"frontend", []int{0, 2}, []datapath.Tuple{{Proto: udp, Frontend: to("172.18.0.101:8080")}}},
		{"frontend of any port", []int{0, 2}, []datapath.Tuple{{Proto: udp, Frontend: to("172.18.0.101:0")}}},
		{"frontend and source", []int{0}, []datapath.Tuple{
			{Proto: udp, Frontend: to("172.18.0.101:8080"), Source: source("10.10.1.2")},
		}},
		{"frontend and backend", []int{1}, []datapath.Tuple{
			{Proto: udp, Frontend: to("172.18.0.102:53"), Backend: to("172.18.0.102:53")},
		}},
		{"backend", []int{0, 2}, []datapath.Tuple{{Proto: udp, Backend: to("172.18.0.101:0")}}},
		{"backend, IPv6", []int{5}, []datapath.Tuple{{Proto: udp, Backend: to("[fd00:18::101]:0")}}},
		{"another backend", nil, []datapath.Tuple{
			{Proto: udp, Frontend: to("172.18.0.102:53"), Backend: to("172.18.0.103:53")},
		}},
		{"another source", nil, []datapath.Tuple{{Proto: udp, Source: source("10.10.1.9")}}},
		{"as an Egress IP", []int{0}, []datapath.Tuple{{Proto: udp, As: source("172.18.0.50")}}},
		{"as an Egress IP, IPv6", []int{5}, []datapath.Tuple{{Proto: udp, As: source("fd00:18::50")}}},
		{"another zone", nil, []datapath.Tuple{{Zone: 7, Proto: udp, Source: source("10.10.1.2")}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, f := range []string{"ipv4", "ipv6"} {
				n.run("conntrack", "-F", "-f", f)
			}
			var want []string
			for i, e := range entries {
				n.run(append([]string{"conntrack", "-I", "-t", "100"}, e...)...)
				if !slices.Contains(c.gone, i) {
					want = append(want, fmt.Sprint(e[1], " ", e[3], " ", e[5]))
				}
			}
			if got := n.conntrack(); len(got) != len(entries) {
				t.Fatalf("%d entries, want %d: %v", len(got), len(entries), got)
			}
			done := false
			n.FlushConntrack(c.by, func(err error) {
				done = true
				if err != nil {
					t.Error(err)
				}
			})
			n.until("the flush is answered", func() bool { return done })
			slices.Sort(want)
			if got := n.conntrack(); !slices.Equal(got, want) {
				t.Errorf("left are %v, want %v", got, want)
			}
		})
	}
}

// Associations of SCTP are told apart by their ports, in a dump and in a flush.
func TestPortsOfSCTP(t *testing.T) {
	n := withConntrack(t)
	for _, port := range []string{"80", "81"} {
		n.run("conntrack", "-I", "-t", "100", "-p", "sctp", "-s", "10.10.1.2", "-d", "10.96.0.9", "--sport", "40000",
			"--dport", port, "--state", "ESTABLISHED", "--orig-vtag", "1", "--reply-vtag", "2")
	}
	var left []datapath.ConntrackEntry
	done := false
	tuple := datapath.Tuple{Proto: 132, Frontend: netip.MustParseAddrPort("10.96.0.9:80")}
	n.FlushConntrack([]datapath.Tuple{tuple}, func(err error) {
		n.DumpConntrack(func(list []datapath.ConntrackEntry, errDump error) {
			left = list
			done = true
			if err != nil || errDump != nil {
				t.Error(err, errDump)
			}
		})
	})
	n.until("the dump is answered", func() bool { return done })
	if len(left) != 1 || left[0].OrigDst.String() != "10.96.0.9:81" {
		t.Errorf("left are %v, want the one to port 81", left)
	}
}

// Concurrent flushes share one read of the table. Each still deletes its entries and gets its callback.
func TestFlushesAtOnce(t *testing.T) {
	n := withConntrack(t)
	const pods = 20
	for i := range pods + 1 {
		n.run("conntrack", "-I", "-t", "100", "-p", "udp", "-s", fmt.Sprint("10.10.1.", i), "-d", "172.18.0.101",
			"--sport", "40000", "--dport", "53")
	}
	answers := 0
	for i := range pods {
		n.FlushConntrack([]datapath.Tuple{{Source: netip.AddrFrom4([4]byte{10, 10, 1, byte(i)})}}, func(err error) {
			answers++
			if err != nil {
				t.Error(err)
			}
		})
	}
	n.until("all flushes are answered", func() bool { return answers == pods })
	if got, want := n.conntrack(), []string{"udp 10.10.1.20 172.18.0.101"}; !slices.Equal(got, want) {
		t.Errorf("left are %v, want %v", got, want)
	}
}

// The kernel datapath's zones share one conntrack table. A flush of one zone leaves the others alone.
func TestFlushOfAZone(t *testing.T) {
	n := withConntrack(t)
	for _, zone := range []string{"0", "65520", "65521"} {
		n.run("conntrack", "-I", "-t", "100", "-w", zone, "-p", "udp", "-s", "10.10.1.2", "-d", "10.96.0.10",
			"--sport", "40000", "--dport", "53")
	}
	done := false
	n.FlushConntrack([]datapath.Tuple{{Zone: 65520, Proto: 17, Source: netip.MustParseAddr("10.10.1.2")}},
		func(err error) {
			done = true
			if err != nil {
				t.Error(err)
			}
		})
	n.until("the flush is answered", func() bool { return done })
	left := n.run("conntrack", "-L")
	if strings.Count(left, "dport=53") != 2 || strings.Contains(left, "zone=65520") {
		t.Errorf("left are %s, want zones 0 and 65521", left)
	}
}

func withConntrack(t *testing.T) *node {
	if _, err := exec.LookPath("conntrack"); err != nil && os.Getenv("TOWTANK_ROOT") != "1" {
		t.Skip("needs conntrack") // a developer's machine; CI sets TOWTANK_ROOT=1, and fails without it
	}
	return start(t)
}

// conntrack returns protocol, source and destination of all entries, sorted.
func (n *node) conntrack() []string {
	n.t.Helper()
	var out []string
	done := false
	n.DumpConntrack(func(entries []datapath.ConntrackEntry, err error) {
		done = true
		if err != nil {
			n.t.Error(err)
		}
		for _, e := range entries {
			proto := map[uint8]string{1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6"}[e.Proto]
			out = append(out, fmt.Sprint(proto, " ", e.OrigSrc.Addr(), " ", e.OrigDst.Addr()))
		}
	})
	n.until("the dump is answered", func() bool { return done })
	slices.Sort(out)
	return out
}
