//go:build linux

package linux

import (
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// NATUsage returns statistics about source NAT on the node. It counts the connections in conntrack zone 0 that use each
// NAT address, and the failed conntrack insertions. It blocks while it reads the whole conntrack table. Any goroutine
// may call it.
func (h *Host) NATUsage() (datapath.NATUsage, error) {
	usage := datapath.NATUsage{Connections: map[netip.Addr]int{}}
	done := make(chan error)
	go func() {
		err := h.enterNodeNetns()
		if err == nil {
			err = readNATUsage(&usage)
		}
		done <- err
	}()
	err := <-done
	return usage, err
}

func readNATUsage(usage *datapath.NATUsage) error {
	const getStatsOfCPUs, insertFailed = 4, 9 // linux/netfilter/nfnetlink_conntrack.h
	stats := conntrackRequest(getStatsOfCPUs, unix.NLM_F_DUMP, unix.AF_UNSPEC)
	err := stats.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(m []byte) bool {
		usage.Clashes += uint64(bigEndianValue(attribute(m[nl.SizeofNfgenmsg:], insertFailed)))
		return true
	})
	if err != nil {
		return err
	}
	return eachEntry(unix.AF_UNSPEC, func(e datapath.ConntrackEntry, _ []byte) {
		if as := e.ReplyDst.Addr(); e.Zone == 0 && as != e.OrigSrc.Addr() {
			usage.Connections[as]++
		}
	})
}
