// Package dns extracts addresses from the DNS replies that a resolver sends to Pods. It has no clock and does no I/O.
// Start with Read and Joiner.
//
//	Packet ──▶ Joiner: fragments of UDP, segments of TCP ──▶ message ──▶ Read ──▶ Answer
//	                                                          └──▶ QueryFor ──▶ Call: repeats the query over TCP
package dns

import (
	"errors"
	"net/netip"
	"strings"

	"golang.org/x/net/dns/dnsmessage"
)

// Port is the port of DNS, for UDP and TCP.
const Port = 53

// Answer is a parsed DNS reply: the name that the client queried, and its addresses.
type Answer struct {
	// Name is in lower case, and has no final dot.
	Name      string
	Addresses []Address
}

// Address is an A or AAAA record.
type Address struct {
	netip.Addr
	TTLSeconds uint32
}

const (
	// maxAliases limits the chain of CNAME records that Read follows. Resolvers give up at about 16.
	maxAliases = 32
	// maxTTLSeconds is seven days, the cap that RFC 8767 recommends.
	maxTTLSeconds = 7 * 24 * 60 * 60
)

// Read parses a DNS reply, and returns the queried name with its addresses. It follows CNAME records within the answer
// section, and ignores the records of all other names. It returns false for an error reply, a query, a malformed
// message, or a name that is not a host name.
func Read(message []byte) (Answer, bool) {
	var p dnsmessage.Parser
	header, err := p.Start(message)
	if err != nil || !header.Response || header.OpCode != 0 || header.RCode != dnsmessage.RCodeSuccess {
		return Answer{}, false
	}
	question, err := p.Question()
	if err != nil || question.Class != dnsmessage.ClassINET || p.SkipQuestion() != dnsmessage.ErrSectionDone {
		return Answer{}, false
	}
	name := canonical(question.Name)
	all := records{aliases: map[string]string{}, addresses: map[string][]Address{}}
	if !isHostName(name) || all.read(&p) != nil {
		return Answer{}, false
	}
	owner := name
	for range maxAliases {
		alias, has := all.aliases[owner]
		if !has {
			return Answer{Name: name, Addresses: all.addresses[owner]}, true
		}
		owner = alias
	}
	return Answer{}, false
}

// QueryFor reconstructs the query for a DNS reply. It copies the questions and the RD, CD and DO flags, so that a
// caching resolver returns the same cache entry. It returns false for a malformed message.
func QueryFor(message []byte) ([]byte, bool) {
	var p dnsmessage.Parser
	header, err := p.Start(message)
	if err != nil {
		return nil, false
	}
	questions, err := p.AllQuestions()
	if errors.Join(err, p.SkipAllAnswers(), p.SkipAllAuthorities()) != nil {
		return nil, false
	}
	m := dnsmessage.Message{Questions: questions, Header: dnsmessage.Header{RecursionDesired: header.RecursionDesired,
		CheckingDisabled: header.CheckingDisabled}}
	for {
		h, err := p.AdditionalHeader()
		if err != nil || p.SkipAdditional() != nil {
			break
		}
		if h.Type == dnsmessage.TypeOPT && h.DNSSECAllowed() {
			m.Additionals = []dnsmessage.Resource{{Header: h, Body: &dnsmessage.OPTResource{}}}
		}
	}
	query, err := m.Pack()
	return query, err == nil
}

// records holds the CNAME, A and AAAA records of an answer section, keyed by the name of each record.
type records struct {
	aliases   map[string]string
	addresses map[string][]Address
}

func (all records) read(p *dnsmessage.Parser) error {
	for {
		h, err := p.AnswerHeader()
		if err == dnsmessage.ErrSectionDone {
			return nil
		}
		if err == nil {
			err = all.readBody(p, h)
		}
		if err != nil {
			return err
		}
	}
}

func (all records) readBody(p *dnsmessage.Parser, h dnsmessage.ResourceHeader) error {
	var a netip.Addr
	switch {
	case h.Class != dnsmessage.ClassINET:
		return p.SkipAnswer()
	case h.Type == dnsmessage.TypeCNAME:
		body, err := p.CNAMEResource()
		all.aliases[canonical(h.Name)] = canonical(body.CNAME)
		return err
	case h.Type == dnsmessage.TypeA && h.Length == 4:
		body, err := p.AResource()
		if err != nil {
			return err
		}
		a = netip.AddrFrom4(body.A)
	case h.Type == dnsmessage.TypeAAAA && h.Length == 16:
		body, err := p.AAAAResource()
		if err != nil {
			return err
		}
		a = netip.AddrFrom16(body.AAAA).Unmap() // a client connects to such an address by IPv4
	default:
		return p.SkipAnswer()
	}
	if h.TTL >= 1<<31 {
		h.TTL = 0 // RFC 2181, section 8
	}
	owner := canonical(h.Name)
	all.addresses[owner] = append(all.addresses[owner], Address{a, min(h.TTL, maxTTLSeconds)})
	return nil
}

// canonical returns the DNS name n in lower case and without the final dot. It converts only ASCII letters, as DNS
// does; Unicode case folding would turn the Kelvin sign into a k.
func canonical(n dnsmessage.Name) string {
	text := n.Data[:n.Length]
	for i, c := range text {
		if 'A' <= c && c <= 'Z' {
			text[i] = c - 'A' + 'a'
		}
	}
	return strings.TrimSuffix(string(text), ".")
}

// isHostName reports whether name is non-empty and has only lower-case ASCII letters, digits, "-", "_" and ".". A Pod
// can query arbitrary bytes, and names end up in logs and on terminals.
func isHostName(name string) bool {
	return name != "" && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-_.") == ""
}

// Matches reports whether a domain name matches a domain name pattern from a policy. The caller must pass both in lower
// case and without a final dot. A leading * in the pattern stands for one or more whole labels.
func Matches(pattern, name string) bool {
	if suffix, wild := strings.CutPrefix(pattern, "*"); wild {
		return strings.HasSuffix(name, suffix)
	}
	return name == pattern
}
