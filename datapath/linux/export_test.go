//go:build linux

package linux

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// WithoutIPv6 simulates a kernel without IPv6 until undo is called.
func WithoutIPv6() (undo func()) {
	was := probeIPv6
	probeIPv6 = func() error { return unix.EAFNOSUPPORT }
	return func() { probeIPv6 = was }
}

// Before518 simulates Linux before 5.18, which ignores the protocol of addresses, until undo is called.
func Before518() (undo func()) {
	was := attrAddressProto
	attrAddressProto = 200 // an attribute that no kernel knows
	return func() { attrAddressProto = was }
}

// WithEmptyReplyFilter simulates the given release of Linux, in which a conntrack filter for the reply tuple matches
// nothing, until undo is called.
func WithEmptyReplyFilter(release string) (undo func()) {
	realRelease, realDump := kernelRelease, eachEntryWithReplyDst
	kernelRelease = func() string { return release }
	eachEntryWithReplyDst = func(netip.Addr, func(datapath.ConntrackEntry, []byte)) error { return nil }
	return func() { kernelRelease, eachEntryWithReplyDst = realRelease, realDump }
}
