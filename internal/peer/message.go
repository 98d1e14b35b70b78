// Package peer implements the test client and server for traffic on real nodes. A peer is a process in a network
// namespace that listens and connects on command. It reads one JSON request per line from its standard input, and
// writes one JSON reply per line to its standard output. Run is the peer's main loop, and Client controls a peer.
//
//	scenario ──▶ Client ──stdin/stdout──▶ Run: servers ◀── packets ──▶ clients of another peer
//
// Test traffic can be recognised in captured frames. The payload that a client sends, called a question, starts with
// QuestionMark and a token. The server's answer starts with AnswerMark and the same token. Both are plain text, also
// inside a tunnel.
package peer

import (
	"net/netip"
	"time"
)

// These prefixes make test traffic recognisable in captured frames. QuestionMark starts a client's test message, and
// AnswerMark starts the server's answer.
const (
	QuestionMark = "towtank?"
	AnswerMark   = "towtank!"
)

// AnswerWithin is how long a client waits for a connection to be established, or for an answer.
const AnswerWithin = time.Second

// Verdict is the outcome of a connection or a packet, as the client sees it.
type Verdict string

// These are the possible outcomes of a connection or a packet.
const (
	OK     Verdict = "ok"
	Drop   Verdict = "drop"   // no reply
	Reject Verdict = "reject" // a reset, or an ICMP unreachable error from the destination
	// Unclosed means that the server answered, but a FIN was lost in one direction. See Flow.Finish.
	Unclosed Verdict = "unclosed"
)

// Port describes a port on which a peer listens. The server includes Name in its answers.
type Port struct {
	Proto string `json:"proto"` // tcp, udp or sctp
	Port  uint16 `json:"port"`
	Name  string `json:"name"`
	// ZoneFile, if set, is a file written by WriteZone, from which the server answers DNS queries over UDP.
	ZoneFile string `json:"zoneFile,omitempty"`
}

// Flow describes the traffic that a client sends: one connection, or one datagram or echo request and its reply.
type Flow struct {
	Proto string     `json:"proto"` // tcp, udp, sctp or icmp
	To    netip.Addr `json:"to"`
	Port  uint16     `json:"port"`
	SPort uint16     `json:"sport"` // source port, or ICMP echo identifier; 0 for any port
	Size  int        `json:"size"`  // bytes of the IP packet; 0: as small as possible
	DF    bool       `json:"df"`
	HTTP  bool       `json:"http"`  // send an HTTP GET request for Path
	Path  string     `json:"path"`  // "": /healthz
	Token string     `json:"token"` // identifies the payload; lower-case letters and digits
	Mark  int        `json:"mark"`  // SO_MARK of the socket; 0 for none
	// Finish makes Dial close a TCP connection with a FIN, and wait for the server's FIN. Otherwise Dial closes it with
	// an RST.
	Finish bool `json:"finish,omitempty"`
	// ConnectOnly makes a TCP flow succeed as soon as it is connected, without sending data.
	ConnectOnly bool `json:"connectOnly,omitempty"`
	// Reply, if set, is the data that the server should send instead of its usual answer.
	Reply *Reply `json:"reply,omitempty"`
}

// Result is the outcome of a Flow. If a peer answered, Source and To are the addresses that the server saw.
type Result struct {
	Verdict Verdict    `json:"verdict"`
	Name    string     `json:"name"` // the server's Port.Name; "" if the reply had none
	Port    uint16     `json:"port"` // the port on which the server listens
	Source  netip.Addr `json:"source"`
	To      netip.Addr `json:"to"`
	HTTP    int        `json:"http"`
	Reset   bool       `json:"reset"` // an open connection was reset
	Note    string     `json:"note"`
	Body    string     `json:"body"` // the HTTP response body, if Flow.Path was set
}

// answerBody is the JSON in a server's answer: the server's name and port, and the addresses that it saw.
type answerBody struct {
	Name   string     `json:"name"`
	Port   uint16     `json:"port"`
	Source netip.Addr `json:"source"`
	To     netip.Addr `json:"to"`
}

// These are the commands that a Client can send to a peer, as the values of request.Op.
const (
	opServe     = "serve"
	opStop      = "stop" // stop listening on a port
	opDial      = "dial"
	opOpen      = "open"
	opSend      = "send"
	opClose     = "close"
	opTransmit  = "transmit"
	opTransfer  = "transfer"
	opResolve   = "resolve"
	opAddresses = "own"
)

// request is a command to a peer, sent as one line of JSON.
type request struct {
	ID    uint64 `json:"id"`
	Op    string `json:"op"`
	Port  *Port  `json:"port,omitempty"`
	Flow  *Flow  `json:"flow,omitempty"`
	Conn  uint64 `json:"conn,omitempty"`  // a connection ID from opOpen
	Frame []byte `json:"frame,omitempty"` // for opTransmit; includes the Ethernet header
	Link  string `json:"link,omitempty"`
	Bytes int64  `json:"bytes,omitempty"` // for opTransfer
	Name  string `json:"name,omitempty"`  // for opResolve
}

// Reply is a DNS response that a client instructs the server to send back. It lets any peer act as a DNS server.
type Reply struct {
	// Pieces are the parts of the response. The server sends each part in a separate packet.
	Pieces [][]byte `json:"pieces"`
	// Cached, if set, is the response that the server returns for later TCP queries with the same DNS question.
	Cached []byte `json:"cached,omitempty"`
}

// reply is a peer's response to the request with the same ID, sent as one line of JSON.
type reply struct {
	ID     uint64 `json:"id"`
	Err    string `json:"err,omitempty"`
	Result Result `json:"result"`
	Conn   uint64 `json:"conn,omitempty"`
	Sum    string `json:"sum,omitempty"` // SHA-256 of the bytes that opTransfer sent

	Addrs []netip.Addr `json:"addrs,omitempty"` // for opResolve and opAddresses
}
