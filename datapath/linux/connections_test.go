//go:build linux

package linux_test

import (
	"net/netip"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/datapath"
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
			n.OpenConnections(func(list []datapath.OpenConnection, err error) {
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
