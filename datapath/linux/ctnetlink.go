//go:build linux

package linux

import (
	"encoding/binary"
	"errors"
	"iter"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// This file parses conntrack messages itself, because the netlink library omits the ports of SCTP entries.

func conntrackRequest(operation, flags, family int) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|operation, flags)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: uint8(family), Version: nl.NFNETLINK_V0})
	return r
}

// eachEntry calls visit for each conntrack entry of an address family. attrs holds the entry's raw netlink attributes,
// and is valid only during the call.
func eachEntry(family int, visit func(e datapath.ConntrackEntry, attrs []byte)) error {
	return eachFilteredEntry(family, nil, visit)
}

// eachFilteredEntry is like eachEntry, but adds the raw netlink attributes in filter to the dump request, so that the
// kernel can filter the entries.
func eachFilteredEntry(family int, filter []byte, visit func(e datapath.ConntrackEntry, attrs []byte)) error {
	return eachRawEntry(family, filter, func(attrs []byte) error {
		visit(entryOf(attrs), attrs)
		return nil
	})
}

// eachRawEntry is like eachFilteredEntry, but does not decode the entries, and stops if visit returns an error.
func eachRawEntry(family int, filter []byte, visit func(attrs []byte) error) error {
	s, err := openNetlink(unix.NETLINK_NETFILTER)
	if err != nil {
		return err
	}
	defer s.close()
	r := conntrackRequest(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, family)
	r.AddRawData(filter)
	return s.exchange(r, func(m []byte) error {
		if len(m) <= nl.SizeofNfgenmsg {
			return nil
		}
		return visit(m[nl.SizeofNfgenmsg:])
	})
}

// protocolOf returns the IP protocol of the conntrack entry with the raw netlink attributes attrs.
func protocolOf(attrs []byte) uint32 {
	tuple := attribute(attrs, nl.CTA_TUPLE_ORIG)
	return bigEndianValue(attribute(attribute(tuple, nl.CTA_TUPLE_PROTO), nl.CTA_PROTO_NUM))
}

// deleteEntry deletes the conntrack entry that the raw netlink attributes attrs identify. A missing entry is not an
// error.
func deleteEntry(family int, attrs []byte) error {
	r := conntrackRequest(nl.IPCTNL_MSG_CT_DELETE, unix.NLM_F_ACK, family)
	r.AddRawData(attrs)
	if _, err := r.Execute(unix.NETLINK_NETFILTER, 0); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

func entryOf(attrs []byte) (e datapath.ConntrackEntry) {
	for kind, value := range eachAttribute(attrs) {
		switch kind {
		case nl.CTA_TUPLE_ORIG:
			e.Proto, e.OrigSrc, e.OrigDst = tupleOf(value)
		case nl.CTA_TUPLE_REPLY:
			_, e.ReplySrc, e.ReplyDst = tupleOf(value)
		case nl.CTA_ZONE:
			e.Zone = uint16(bigEndianValue(value))
		case nl.CTA_MARK:
			e.Mark = bigEndianValue(value)
		}
	}
	return e
}

func tupleOf(attrs []byte) (proto uint8, src, dst netip.AddrPort) {
	var from, to netip.Addr
	for kind, value := range eachAttribute(attribute(attrs, nl.CTA_TUPLE_IP)) {
		switch kind {
		case nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC:
			from = addrOf(value)
		case nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST:
			to = addrOf(value)
		}
	}
	var fromPort, toPort uint32
	for kind, value := range eachAttribute(attribute(attrs, nl.CTA_TUPLE_PROTO)) {
		switch kind {
		case nl.CTA_PROTO_NUM:
			proto = uint8(bigEndianValue(value))
		case nl.CTA_PROTO_SRC_PORT:
			fromPort = bigEndianValue(value)
		case nl.CTA_PROTO_DST_PORT:
			toPort = bigEndianValue(value)
		}
	}
	return proto, netip.AddrPortFrom(from, uint16(fromPort)), netip.AddrPortFrom(to, uint16(toPort))
}

// eachAttribute iterates over the types and values of the netlink attributes in attrs, and stops at a malformed
// attribute. It does not allocate, because a conntrack table may have a million entries.
func eachAttribute(attrs []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		for rest := attrs; len(rest) >= unix.SizeofNlAttr; {
			length := int(binary.NativeEndian.Uint16(rest))
			kind := binary.NativeEndian.Uint16(rest[2:])
			if length < unix.SizeofNlAttr || length > len(rest) ||
				!yield(kind&nl.NLA_TYPE_MASK, rest[unix.SizeofNlAttr:length]) {
				return
			}
			rest = rest[min((length+3)&^3, len(rest)):]
		}
	}
}

// attribute searches the encoded netlink attributes attrs for the first attribute of the given type. It returns that
// attribute's value, or nil if there is none.
func attribute(attrs []byte, kind uint16) []byte {
	for k, value := range eachAttribute(attrs) {
		if k == kind {
			return value
		}
	}
	return nil
}

// bigEndianValue decodes an unsigned integer in network byte order. It returns 0 for an empty value.
func bigEndianValue(value []byte) (n uint32) {
	for _, b := range value {
		n = n<<8 | uint32(b)
	}
	return n
}
