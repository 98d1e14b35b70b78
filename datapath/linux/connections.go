//go:build linux

package linux

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// Constants of linux/netfilter/nfnetlink_conntrack.h, nf_conntrack_common.h and nf_conntrack_tcp.h.
const (
	ctaNATSource, ctaNATProto = 6, 3
	ctaNATMinIPv4             = 1
	ctaNATMinIPv6             = 4
	ctaNATMinPort             = 1
	statusReplied             = 1 << 1
	statusAssured             = 1 << 2
	statusConfirmed           = 1 << 3
	tcpSelectiveAcks          = 0x02
	tcpAnySequence            = 0x08
)

// runInBackground runs the function task on a new thread in the node's network namespace, so that a long task does not
// delay other changes to the node. It then calls the callback done with the task's error, through Config.Post.
func (h *Host) runInBackground(task func() error, done func(error)) {
	go func() {
		err := h.enterNodeNetns()
		if err == nil {
			err = task()
		}
		h.cfg.Post(func() { done(err) })
	}()
}

// maxKernelFilters is the largest number of addresses for which OpenConnections lets the kernel filter conntrack
// entries. The kernel scans its whole table once for each address.
const maxKernelFilters = 4

// OpenConnections lists the open TCP and UDP connections whose source address is translated to one of natAddrs, and
// passes them to the callback done. The list may contain other connections too. If natAddrs is empty, the list contains
// all open TCP and UDP connections.
func (h *Host) OpenConnections(natAddrs []netip.Addr, done func([]datapath.OpenConnection, error)) {
	var list []datapath.OpenConnection
	add := func(e datapath.ConntrackEntry, attrs []byte) {
		c, open := openConnectionOf(e, attrs)
		if !open {
			return
		}
		if len(list) == cap(list) { // append would grow a long list by only a quarter
			list = slices.Grow(list, len(list))
		}
		list = append(list, c)
	}
	h.runInBackground(func() error {
		// Some kernels invert the filter for IPv6 addresses.
		if len(natAddrs) == 0 || len(natAddrs) > maxKernelFilters || slices.ContainsFunc(natAddrs, netip.Addr.Is6) {
			return eachEntry(unix.AF_UNSPEC, add)
		}
		for _, ip := range natAddrs {
			if err := eachEntryWithReplyDst(ip, add); err != nil {
				return err
			}
		}
		if len(list) == 0 && mayLoseReplyFilter(kernelRelease()) {
			return eachEntry(unix.AF_INET, add)
		}
		return nil
	}, func(err error) { done(list, err) })
}

// mayLoseReplyFilter reports whether a conntrack filter for the reply tuple may match nothing in the given release of
// Linux. The bug is fixed in 5.16, and in updates of 5.10 and 5.15. A distribution's release does not show which
// updates it has, so all releases before 5.16 count.
func mayLoseReplyFilter(release string) bool {
	var major, minor int
	_, err := fmt.Sscanf(release, "%d.%d", &major, &minor)
	return err != nil || major < 5 || (major == 5 && minor < 16)
}

// kernelRelease returns what uname -r prints, or "" on an error. Tests replace it.
var kernelRelease = func() string {
	var u unix.Utsname
	_ = unix.Uname(&u)
	return unix.ByteSliceToString(u.Release[:])
}

// openConnectionOf converts a conntrack entry to an OpenConnection. It reads the connection's state and timeout from
// attrs, the entry's raw netlink attributes. isOpen is true for UDP, and for TCP in any state but TIME_WAIT and CLOSE.
func openConnectionOf(e datapath.ConntrackEntry, attrs []byte) (c datapath.OpenConnection, isOpen bool) {
	var state uint32
	for kind, value := range eachAttribute(attrs) {
		switch kind {
		case nl.CTA_PROTOINFO:
			state = bigEndianValue(attribute(attribute(value, nl.CTA_PROTOINFO_TCP), nl.CTA_PROTOINFO_TCP_STATE))
		case nl.CTA_STATUS:
			c.Replied = bigEndianValue(value)&statusReplied != 0
		case nl.CTA_TIMEOUT:
			c.Seconds = bigEndianValue(value)
		}
	}
	c.ConntrackEntry = e
	c.Closing = state >= nl.TCP_CONNTRACK_FIN_WAIT
	ended := state == nl.TCP_CONNTRACK_TIME_WAIT || state == nl.TCP_CONNTRACK_CLOSE
	return c, e.Proto == unix.IPPROTO_UDP || (e.Proto == unix.IPPROTO_TCP && !ended)
}

// eachEntryWithReplyDst calls visit for each conntrack entry whose reply destination is ip. Kernels before 5.8 ignore
// the filter in the request, so the address is also compared here. Tests replace it.
var eachEntryWithReplyDst = func(ip netip.Addr, visit func(e datapath.ConntrackEntry, attrs []byte)) error {
	const ctaFilter, ctaFilterReplyFlags, byDestination = 25, 2, 1 << 1
	var b conntrackBatch
	b.nest(nl.CTA_TUPLE_REPLY, func() {
		b.nest(nl.CTA_TUPLE_IP, func() { b.address(nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST, ip) })
	})
	b.nest(ctaFilter, func() { b.bytes(ctaFilterReplyFlags, binary.NativeEndian.AppendUint32(nil, byDestination)...) })
	return eachFilteredEntry(family(ip), b.data, func(e datapath.ConntrackEntry, attrs []byte) {
		if e.ReplyDst.Addr() == ip {
			visit(e, attrs)
		}
	})
}

// RestoreConnections implements datapath.KernelConnections. It creates a conntrack entry for each of the given
// connections, replacing entries that clash with the new one. If the kernel rejects an entry, RestoreConnections
// continues with the other entries and reports the first error.
func (h *Host) RestoreConnections(list []datapath.OpenConnection, done func(error)) {
	h.runInBackground(func() error {
		fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
		if err != nil {
			return fmt.Errorf("restore conntrack: %w", err)
		}
		defer func() { _ = unix.Close(fd) }()
		// The socket's buffer must have room for three errors for each entry of a batch.
		const batchSize = 32
		b := &conntrackBatch{fd: fd}
		for chunk := range slices.Chunk(list, batchSize) {
			for i, c := range chunk {
				b.create(i, c)
			}
			for _, i := range b.send() {
				b.remove(nl.CTA_TUPLE_ORIG, chunk[i], chunk[i].OrigSrc, chunk[i].OrigDst)
				b.remove(nl.CTA_TUPLE_REPLY, chunk[i], chunk[i].ReplySrc, chunk[i].ReplyDst)
				b.create(i, chunk[i])
			}
			b.send() // an entry that exists again was created by a packet of its connection
		}
		if b.firstErr != nil {
			return fmt.Errorf("restore conntrack: %w", b.firstErr)
		}
		return nil
	}, done)
}

// conntrackBatch collects conntrack netlink requests and sends them in one system call. The netlink library is not
// used, because it waits for a reply to each request and cannot create an entry with NAT.
type conntrackBatch struct {
	fd       int
	data     []byte
	firstErr error
}

// send writes the collected requests to the kernel, and returns the sequence numbers of the requests that failed with
// EEXIST. It ignores ENOENT, and keeps the first error of any other kind in b.firstErr. The kernel replies only to
// requests that fail, and does so before the write returns.
func (b *conntrackBatch) send() (existing []int) {
	if len(b.data) == 0 {
		return nil
	}
	_, err := unix.Write(b.fd, b.data)
	b.data = b.data[:0]
	for reply := make([]byte, 1024); err == nil; {
		if _, _, err = unix.Recvfrom(b.fd, reply, unix.MSG_DONTWAIT); err != nil {
			break
		}
		switch code := unix.Errno(-int32(binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:]))); code {
		case unix.ENOENT:
		case unix.EEXIST:
			existing = append(existing, int(binary.NativeEndian.Uint32(reply[8:])))
		default:
			b.firstErr = cmp.Or(b.firstErr, error(code))
		}
	}
	if !errors.Is(err, unix.EAGAIN) {
		b.firstErr = cmp.Or(b.firstErr, err)
	}
	return existing
}

// create adds a request to the batch that creates the conntrack entry for connection c. seq is the request's netlink
// sequence number.
func (b *conntrackBatch) create(seq int, c datapath.OpenConnection) {
	b.request(nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_CREATE|unix.NLM_F_EXCL, seq, c, func() {
		b.tuple(nl.CTA_TUPLE_ORIG, c.Proto, c.OrigSrc, c.OrigDst)
		b.tuple(nl.CTA_TUPLE_REPLY, c.Proto, c.OrigDst, c.OrigSrc) // the kernel applies the NAT to it
		if c.Replied || c.Proto == unix.IPPROTO_TCP {
			b.uint32(nl.CTA_STATUS, statusReplied|statusAssured|statusConfirmed)
		}
		b.uint32(nl.CTA_TIMEOUT, c.Seconds)
		b.uint32(nl.CTA_MARK, c.Mark)
		if c.ReplyDst != c.OrigSrc {
			b.nest(ctaNATSource, func() {
				b.address(ctaNATMinIPv4, ctaNATMinIPv6, c.ReplyDst.Addr())
				b.nest(ctaNATProto, func() { b.uint16(ctaNATMinPort, c.ReplyDst.Port()) })
			})
		}
		if c.Proto == unix.IPPROTO_TCP {
			b.nest(nl.CTA_PROTOINFO, func() { b.tcpState(c.Closing) })
		}
	})
}

func (b *conntrackBatch) tcpState(closing bool) {
	const flags = tcpAnySequence | tcpSelectiveAcks
	state := byte(nl.TCP_CONNTRACK_ESTABLISHED) // the packets of a handshake pass in this state too
	if closing {
		state = nl.TCP_CONNTRACK_CLOSE_WAIT
	}
	b.nest(nl.CTA_PROTOINFO_TCP, func() {
		b.bytes(nl.CTA_PROTOINFO_TCP_STATE, state)
		b.bytes(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, flags, flags)
		b.bytes(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, flags, flags)
	})
}

// remove adds a request to the batch that deletes one conntrack entry. The entry has the zone and protocol of
// connection c, and a tuple from src to dst. The parameter direction selects the original or the reply tuple.
func (b *conntrackBatch) remove(direction uint16, c datapath.OpenConnection, src, dst netip.AddrPort) {
	b.request(nl.IPCTNL_MSG_CT_DELETE, 0, 0, c, func() { b.tuple(direction, c.Proto, src, dst) })
}

func (b *conntrackBatch) request(operation, flags uint16, number int, c datapath.OpenConnection, attributes func()) {
	start := len(b.data)
	native := binary.NativeEndian
	b.data = append(b.data, make([]byte, unix.SizeofNlMsghdr)...)
	b.data = append(b.data, byte(family(c.OrigSrc.Addr())), nl.NFNETLINK_V0, 0, 0)
	if c.Zone != 0 {
		b.uint16(nl.CTA_ZONE, c.Zone)
	}
	attributes()
	header := b.data[start:]
	native.PutUint32(header, uint32(len(header)))
	native.PutUint16(header[4:], unix.NFNL_SUBSYS_CTNETLINK<<8|operation)
	native.PutUint16(header[6:], unix.NLM_F_REQUEST|flags)
	native.PutUint32(header[8:], uint32(number))
}

func (b *conntrackBatch) tuple(direction uint16, proto uint8, src, dst netip.AddrPort) {
	b.nest(direction, func() {
		b.nest(nl.CTA_TUPLE_IP, func() {
			b.address(nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC, src.Addr())
			b.address(nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST, dst.Addr())
		})
		b.nest(nl.CTA_TUPLE_PROTO, func() {
			b.bytes(nl.CTA_PROTO_NUM, proto)
			b.uint16(nl.CTA_PROTO_SRC_PORT, src.Port())
			b.uint16(nl.CTA_PROTO_DST_PORT, dst.Port())
		})
	})
}

// nest appends a nested netlink attribute of the given type to the batch. It calls appendInner to append the inner
// attributes.
func (b *conntrackBatch) nest(kind uint16, appendInner func()) {
	start := len(b.data)
	b.bytes(kind | unix.NLA_F_NESTED)
	appendInner()
	binary.NativeEndian.PutUint16(b.data[start:], uint16(len(b.data)-start))
}

func (b *conntrackBatch) address(v4, v6 uint16, a netip.Addr) {
	if all := a.As16(); a.Is4() {
		b.bytes(v4, all[12:]...)
	} else {
		b.bytes(v6, all[:]...)
	}
}

func (b *conntrackBatch) uint16(kind, v uint16) { b.bytes(kind, byte(v>>8), byte(v)) }

func (b *conntrackBatch) uint32(kind uint16, v uint32) {
	b.bytes(kind, byte(v>>24), byte(v>>16), byte(v>>8), byte(v))
}

func (b *conntrackBatch) bytes(kind uint16, value ...byte) {
	b.data = binary.NativeEndian.AppendUint16(b.data, uint16(unix.SizeofNlAttr+len(value)))
	b.data = append(binary.NativeEndian.AppendUint16(b.data, kind), value...)
	b.data = append(b.data, make([]byte, -len(value)&3)...)
}
