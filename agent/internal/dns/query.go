package dns

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"golang.org/x/net/dns/dnsmessage"

	"towtank/internal/ground/checksum"
)

// maxReplyBytes is the longest reply that no network fragments.
const maxReplyBytes = 1232

// Query returns the query for the addresses of a name in one family.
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

// Datagram returns the packet that carries a query over UDP.
func Datagram(from netip.AddrPort, to netip.Addr, query []byte) Packet {
	be := binary.BigEndian
	udp := append(make([]byte, udpHeader), query...)
	be.PutUint16(udp, from.Port())
	be.PutUint16(udp[2:], Port)
	be.PutUint16(udp[4:], uint16(len(udp)))
	sum := checksum.Pseudo(from.Addr(), to, protoUDP, len(udp)).Add(udp).Fold()
	be.PutUint16(udp[6:], cmp.Or(sum, 0xffff)) // 0 means that there is none
	return Packet{From: from.Addr(), To: to, Proto: protoUDP, Data: udp}
}

// ClientPort returns the port to which a reply over UDP is sent. It returns false for a packet that does not show it.
func (p Packet) ClientPort() (uint16, bool) {
	if p.Proto != protoUDP || p.Offset > 0 || len(p.Data) < udpHeader {
		return 0, false
	}
	return binary.BigEndian.Uint16(p.Data[2:]), true
}
