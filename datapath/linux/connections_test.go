//go:build linux

package linux_test

import (
	"net/netip"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/datapath"
	"towtank/datapath/linux"
)

// Restored entries read back unchanged, in both families and in any zone. In the second round, each entry uses the
// translated port of another entry, so it must replace two existing entries.
func TestRestoreConnections(t *testing.T) {
	n := withConntrack(t)
	g := NewWithT(t)
	const count = 50
	for round := range uint16(2) {
		var want, got []datapath.OpenConnection
		for _, a := range [][3]string{{"10.10.1.2", "192.0.2.1", "172.18.0.50"}, {"fd00::2", "fd01::1", "fd02::50"}} {
			end := func(i int, port uint16) netip.AddrPort {
				return netip.AddrPortFrom(netip.MustParseAddr(a[i]), port)
			}
			for i := range uint16(count) {
				c := datapath.OpenConnection{Seconds: 1000, ConntrackEntry: datapath.ConntrackEntry{
					Proto: []uint8{6, 17}[i%2], Mark: 7, OrigSrc: end(0, 3000+i), OrigDst: end(1, 443),
					ReplySrc: end(1, 443), ReplyDst: end(2, 3000+i+2*round),
				}}
				c.Replied = i%4 != 1
				c.Closing = i%4 == 2
				want = append(want, c)
				c.Zone, c.ReplyDst = 65520, c.OrigSrc
				want = append(want, c)
			}
		}
		n.RestoreConnections(want, func(err error) {
			g.Expect(err).NotTo(HaveOccurred())
			n.OpenConnections(nil, func(list []datapath.OpenConnection, err error) {
				g.Expect(err).NotTo(HaveOccurred())
				got = list
			})
		})
		n.until("the entries are read", func() bool { return got != nil })
		for i := range got {
			g.Expect(got[i].Seconds).To(BeNumerically("~", 950, 50))
			got[i].Seconds = 1000
		}
		g.Expect(got).To(ConsistOf(want))
	}
	g.Expect(n.NATUsage()).To(HaveField("Connections", HaveKeyWithValue(netip.MustParseAddr("172.18.0.50"), count)))
}

// The connections of an Egress IP are found even if the kernel's filter is broken. Newer kernels need no full dump.
func TestOpenConnectionsWithABrokenFilter(t *testing.T) {
	n := withConntrack(t)
	g := NewWithT(t)
	server := netip.MustParseAddrPort("192.0.2.1:443")
	entry := datapath.ConntrackEntry{
		Proto: 6, OrigSrc: netip.MustParseAddrPort("10.10.1.2:3000"), OrigDst: server,
		ReplySrc: server, ReplyDst: netip.MustParseAddrPort("172.18.0.50:3000"),
	}
	restored := false
	n.RestoreConnections([]datapath.OpenConnection{{Seconds: 1000, ConntrackEntry: entry}}, func(err error) {
		g.Expect(err).NotTo(HaveOccurred())
		restored = true
	})
	n.until("the entry is created", func() bool { return restored })
	list := func() (got []datapath.OpenConnection) {
		done := false
		n.OpenConnections([]netip.Addr{entry.ReplyDst.Addr()}, func(list []datapath.OpenConnection, err error) {
			g.Expect(err).NotTo(HaveOccurred())
			got = list
			done = true
		})
		n.until("the entries are read", func() bool { return done })
		return got
	}
	found := ConsistOf(HaveField("ConntrackEntry", entry))
	g.Expect(list()).To(found)
	for release, want := range map[string]OmegaMatcher{
		"5.10.0-9-amd64": found, "5.13.19": found, "5.15.2": found, "5.16.0": BeEmpty(), "6.1.0": BeEmpty(),
	} {
		t.Cleanup(linux.WithEmptyReplyFilter(release))
		g.Expect(list()).To(want, release)
	}
}
