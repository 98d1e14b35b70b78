package dns

import "golang.org/x/net/dns/dnsmessage"

// Cache holds one server's last reply to each DNS question over TCP. An agent repeats a client's TCP query to verify
// the reply, and the simulated server answers that repeated query only from this cache. A test therefore notices if the
// agent queries a different server than the client did.
type Cache map[question][]byte

type question struct {
	name string
	kind dnsmessage.Type
}

// questionOf returns the first question of a DNS message that has the two-byte length prefix of DNS over TCP.
func questionOf(message []byte) question {
	var p dnsmessage.Parser
	if _, err := p.Start(message[min(len(message), 2):]); err != nil {
		return question{}
	}
	q, _ := p.Question()
	return question{Key(q.Name.String()), q.Type}
}

// Put stores a reply under its question, and replaces any earlier reply to that question. The reply must have the
// two-byte length prefix of DNS over TCP.
func (c Cache) Put(reply []byte) { c[questionOf(reply)] = reply }

// Reply returns the cached reply to query, or REFUSED. Query and reply have the two-byte length prefix of DNS over TCP.
func (c Cache) Reply(query []byte) []byte {
	if reply, has := c[questionOf(query)]; has {
		return reply
	}
	refusal := dnsmessage.Message{Header: dnsmessage.Header{Response: true, RCode: dnsmessage.RCodeRefused}}
	packed, _ := refusal.Pack() // it has no name that could be invalid
	return withLength(packed)
}
