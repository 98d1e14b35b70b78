package dns

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"golang.org/x/net/dns/dnsmessage"

	"towtank/lib/checksum"
)

// maxReplyBytes is the EDNS0 UDP payload size in the queries that Query builds. Replies of up to this size fit into one
// packet on any IPv6 link.
const maxReplyBytes = 1232

// Query returns a DNS query for the A records of name, or for its AAAA records if v6 is set.
func Query(id uint16, name string, v6 bool) ([]byte, error) {
	questionName, err := dnsmessage.NewName(name + ".")
	if err != nil {
		return nil, err
	}
	question := dnsmessage.Question{Name: questionName, Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	if v6 {
		question.Type = dnsmessage.TypeAAAA
	}
	options := dnsmessage.Resource{Body: &dnsmessage.OPTResource{}}
	if err := options.Header.SetEDNS0(maxReplyBytes, dnsmessage.RCodeSuccess, false); err != nil {
		return nil, err
	}
	m := dnsmessage.Message{Header: dnsmessage.Header{ID: id, RecursionDesired: true},
		Questions: []dnsmessage.Question{question}, Additionals: []dnsmessage.Resource{options}}
	return m.Pack()
}

// Datagram returns the UDP packet that carries a DNS query from the given client address and port to port 53 of the
// given server.
func Datagram(from netip.AddrPort, to netip.Addr, query []byte) Packet {
	be := binary.BigEndian
	udp := append(make([]byte, udpHeader), query...)
	be.PutUint16(udp, from.Port())
	be.PutUint16(udp[2:], Port)
	be.PutUint16(udp[4:], uint16(len(udp)))
	sum := checksum.Pseudo(from.Addr(), to, protoUDP, len(udp)).Add(udp).Fold()
	be.PutUint16(udp[6:], cmp.Or(sum, 0xffff)) // 0 would mean "no checksum"
	return Packet{From: from.Addr(), To: to, Proto: protoUDP, Data: udp}
}

// ClientPort returns the destination port of a UDP packet. It returns false if p is not UDP or lacks the UDP header, as
// later fragments do.
func (p Packet) ClientPort() (uint16, bool) {
	if p.Proto != protoUDP || p.Offset > 0 || len(p.Data) < udpHeader {
		return 0, false
	}
	return binary.BigEndian.Uint16(p.Data[2:]), true
}
