//go:build linux

package linux

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// The kernel's conntrack is read here and not by the netlink library, which leaves out the ports of SCTP.

func conntrackRequest(operation, flags, family int) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|operation, flags)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: uint8(family), Version: nl.NFNETLINK_V0})
	return r
}

// eachEntry visits the entries of a family, with the attributes that each was read from.
func eachEntry(family int, visit func(e datapath.ConntrackEntry, attrs []byte)) error {
	return eachSelected(family, nil, visit)
}

// eachSelected is eachEntry with the attributes of a filter.
func eachSelected(family int, filter []byte, visit func(e datapath.ConntrackEntry, attrs []byte)) error {
	r := conntrackRequest(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, family)
	r.AddRawData(filter)
	return r.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(m []byte) bool {
		if len(m) > nl.SizeofNfgenmsg {
			visit(entryOf(m[nl.SizeofNfgenmsg:]), m[nl.SizeofNfgenmsg:])
		}
		return true
	})
}

// deleteEntry deletes the entry that has these attributes, unless it is gone.
func deleteEntry(family int, attrs []byte) error {
	r := conntrackRequest(nl.IPCTNL_MSG_CT_DELETE, unix.NLM_F_ACK, family)
	r.AddRawData(attrs)
	if _, err := r.Execute(unix.NETLINK_NETFILTER, 0); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

func entryOf(attrs []byte) (e datapath.ConntrackEntry) {
	e.Proto, e.OrigSrc, e.OrigDst = tupleOf(attribute(attrs, nl.CTA_TUPLE_ORIG))
	_, e.ReplySrc, e.ReplyDst = tupleOf(attribute(attrs, nl.CTA_TUPLE_REPLY))
	e.Zone, e.Mark = uint16(number(attribute(attrs, nl.CTA_ZONE))), number(attribute(attrs, nl.CTA_MARK))
	return e
}

func tupleOf(attrs []byte) (proto uint8, src, dst netip.AddrPort) {
	ip, l4 := attribute(attrs, nl.CTA_TUPLE_IP), attribute(attrs, nl.CTA_TUPLE_PROTO)
	end := func(v4, v6, port uint16) netip.AddrPort {
		a := attribute(ip, v4)
		if a == nil {
			a = attribute(ip, v6)
		}
		return netip.AddrPortFrom(addrOf(a), uint16(number(attribute(l4, port))))
	}
	return uint8(number(attribute(l4, nl.CTA_PROTO_NUM))),
		end(nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC, nl.CTA_PROTO_SRC_PORT),
		end(nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST, nl.CTA_PROTO_DST_PORT)
}

// attribute returns the value of one attribute, nil if there is none. It allocates nothing: a table may have a million
// entries.
func attribute(attrs []byte, kind uint16) []byte {
	for len(attrs) >= unix.SizeofNlAttr {
		length := int(binary.NativeEndian.Uint16(attrs))
		if length < unix.SizeofNlAttr || length > len(attrs) {
			break
		}
		if binary.NativeEndian.Uint16(attrs[2:])&nl.NLA_TYPE_MASK == kind {
			return attrs[unix.SizeofNlAttr:length]
		}
		attrs = attrs[min((length+3)&^3, len(attrs)):]
	}
	return nil
}

// number reads a value in network byte order; none is 0.
func number(value []byte) (n uint32) {
	for _, b := range value {
		n = n<<8 | uint32(b)
	}
	return n
}
