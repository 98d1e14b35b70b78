package dns

import "golang.org/x/net/dns/dnsmessage"

// Cache has the last reply of one server to each question over TCP. An agent asks such a question again, and a server
// answers it only from here, so that a scenario notices if the agent asks another server than the client did.
type Cache map[question][]byte

type question struct {
	name string
	kind dnsmessage.Type
}

// questionOf reads a message that follows its length.
func questionOf(message []byte) question {
	var p dnsmessage.Parser
	if _, err := p.Start(message[min(len(message), 2):]); err != nil {
		return question{}
	}
	q, _ := p.Question()
	return question{Key(q.Name.String()), q.Type}
}

// Put stores a reply, with its length before it.
func (c Cache) Put(reply []byte) { c[questionOf(reply)] = reply }

// Reply returns the reply to a query, or a refusal. Both follow their lengths.
func (c Cache) Reply(query []byte) []byte {
	if reply, has := c[questionOf(query)]; has {
		return reply
	}
	refusal := dnsmessage.Message{Header: dnsmessage.Header{Response: true, RCode: dnsmessage.RCodeRefused}}
	packed, _ := refusal.Pack() // it has no name that could be invalid
	return withLength(packed)
}
