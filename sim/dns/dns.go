// Package dns builds the DNS queries and replies that scenarios send. All servers of a scenario answer from one Zone.
// Start with Zone.Ask.
package dns

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// Port is the port of DNS.
const Port = 53

// Address is an A or AAAA record.
type Address struct {
	netip.Addr
	TTL time.Duration
}

// Name holds the records of one domain name.
type Name struct {
	// Aliases are the names through which CNAME records lead to the addresses.
	Aliases   []string
	Addresses []Address
}

// Zone maps each existing domain name to its records. Its keys are normalised by Key.
type Zone map[string]Name

// Key normalises a domain name for use in a Zone: lower case, and without a final dot.
func Key(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".") }

// Exchange is a query and its reply, as they are on the wire.
type Exchange struct {
	Name  string // as in a Zone
	Query []byte
	// Reply is one datagram, or the segments of TCP.
	Reply [][]byte
	// Addresses are the addresses in the reply. There are none if it is Truncated.
	Addresses []Address
	Truncated bool
	// Cached is the reply that the server gives if the query is repeated over TCP. It is nil for UDP.
	Cached []byte
}

// segmentBytes is the maximum size of one TCP segment of a reply. It is small, so that long replies have several
// segments.
const segmentBytes = 500

// Ask builds an A query for the domain name, or an AAAA query if v6 is set, together with the zone's reply. Over UDP, a
// reply that is longer than bufferSize bytes is truncated. If tcp is set, the reply is split into segments instead. The
// first split is inside the length prefix, because a client must handle that case.
func (z Zone) Ask(name string, v6, tcp bool, bufferSize int) (Exchange, error) {
	x := Exchange{Name: Key(name)}
	asked, err := dnsmessage.NewName(strings.TrimSuffix(name, ".") + ".")
	if err != nil {
		return x, fmt.Errorf("%s: %w", name, err)
	}
	question := dnsmessage.Question{Name: asked, Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	if v6 {
		question.Type = dnsmessage.TypeAAAA
	}
	m := dnsmessage.Message{Header: dnsmessage.Header{ID: 1, RecursionDesired: true},
		Questions: []dnsmessage.Question{question}}
	if x.Query, err = m.Pack(); err != nil {
		return x, fmt.Errorf("%s: %w", name, err)
	}

	known, exists := z[x.Name]
	x.Addresses = slices.DeleteFunc(slices.Clone(known.Addresses), func(a Address) bool { return a.Is6() != v6 })
	m.Response = true
	m.RecursionAvailable = true
	if !exists {
		m.RCode = dnsmessage.RCodeNameError
	}
	if m.Answers, err = records(asked, known.Aliases, x.Addresses); err != nil {
		return x, fmt.Errorf("%s: %w", name, err)
	}
	reply, err := m.Pack()
	if err == nil && !tcp && len(reply) > bufferSize {
		m.Truncated = true
		m.Answers = nil
		x.Truncated = true
		x.Addresses = nil
		reply, err = m.Pack()
	}
	switch {
	case err != nil:
		return x, fmt.Errorf("%s: %w", name, err)
	case len(reply) > 0xffff:
		return x, fmt.Errorf("%s: its %d addresses do not fit into a DNS message", name, len(x.Addresses))
	case tcp:
		x.Query, reply = withLength(x.Query), withLength(reply)
		x.Cached = reply
		x.Reply = slices.AppendSeq([][]byte{reply[:1]}, slices.Chunk(reply[1:], segmentBytes))
	default:
		x.Reply = [][]byte{reply}
	}
	return x, nil
}

// Answer builds the zone's reply to a query that a server has received over UDP. It treats every query type except AAAA
// as A. It returns false if the message is not a valid query with exactly one question.
func (z Zone) Answer(query []byte) (Exchange, bool) {
	var m dnsmessage.Message
	if m.Unpack(query) != nil || m.Response || len(m.Questions) != 1 {
		return Exchange{}, false
	}
	buffer := 512
	for _, r := range m.Additionals {
		if r.Header.Type == dnsmessage.TypeOPT {
			buffer = int(r.Header.Class)
		}
	}
	x, err := z.Ask(m.Questions[0].Name.String(), m.Questions[0].Type == dnsmessage.TypeAAAA, false, buffer)
	if err != nil {
		return x, false
	}
	x.Query = query
	binary.BigEndian.PutUint16(x.Reply[0], m.ID)
	return x, true
}

// forgedTTL is the TTL of the false records that Zone.Forge builds. It is longer than the TTLs of most scenarios.
const forgedTTL = 24 * time.Hour

// Forge builds a TCP query for name with a forged reply, which lists the given addresses. It models a client that
// tampers with its own connection to deceive the agent. In the result, Reply is the forged reply, and Cached is the
// true one. Addresses holds only the given addresses that the zone really has for name.
func (z Zone) Forge(name string, v6 bool, addresses []netip.Addr) (Exchange, error) {
	var invented Name
	for _, a := range addresses {
		invented.Addresses = append(invented.Addresses, Address{a, forgedTTL})
	}
	x, err := z.Ask(name, v6, true, 0)
	if err != nil {
		return x, err
	}
	forged, err := Zone{x.Name: invented}.Ask(name, v6, true, 0)
	x.Reply = forged.Reply
	x.Addresses = slices.DeleteFunc(x.Addresses, func(a Address) bool { return !slices.Contains(addresses, a.Addr) })
	for i, a := range x.Addresses {
		x.Addresses[i].TTL = min(a.TTL, forgedTTL)
	}
	return x, err
}

func withLength(message []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
}

func records(owner dnsmessage.Name, aliases []string, addresses []Address) (list []dnsmessage.Resource, err error) {
	add := func(ttl time.Duration, body dnsmessage.ResourceBody) {
		header := dnsmessage.ResourceHeader{Name: owner, Class: dnsmessage.ClassINET, TTL: uint32(ttl / time.Second)}
		list = append(list, dnsmessage.Resource{Header: header, Body: body})
	}
	for _, alias := range aliases {
		next, err := dnsmessage.NewName(strings.TrimSuffix(alias, ".") + ".")
		if err != nil {
			return nil, err
		}
		add(time.Hour, &dnsmessage.CNAMEResource{CNAME: next})
		owner = next
	}
	for _, a := range addresses {
		if a.Is6() {
			add(a.TTL, &dnsmessage.AAAAResource{AAAA: a.As16()})
		} else {
			add(a.TTL, &dnsmessage.AResource{A: a.As4()})
		}
	}
	return list, nil
}
