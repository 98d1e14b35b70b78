//go:build linux

package main

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"time"

	"towtank/internal/peer"
)

// These constants set the rate of the test traffic to each destination. packetInterval is the time between UDP packets,
// which all belong to one flow. connectionInterval is the time between new TCP connections.
const (
	packetInterval     = 10 * time.Millisecond
	connectionInterval = 50 * time.Millisecond
)

// destination is a server that receives test traffic, with the source address that the server should see.
type destination struct {
	to     netip.AddrPort
	source netip.Addr // the source address that the server must see; zero allows any
}

func parseDestination(text string) (d destination, err error) {
	to, source, has := strings.Cut(text, "/")
	if d.to, err = netip.ParseAddrPort(to); err == nil && has {
		d.source, err = netip.ParseAddr(source)
	}
	return d, err
}

// stream is the test traffic to one destination: one UDP flow, and a series of new TCP connections.
type stream struct{ packets, connections requestLog }

func startStream(client *peer.Client, d destination) *stream {
	s := &stream{}
	go s.packets.sendForever(packetInterval, udpSender(&s.packets, d))
	go s.connections.sendForever(connectionInterval, func(i int) {
		go func() {
			f := peer.Flow{Proto: "tcp", To: d.to.Addr(), Port: d.to.Port(), Token: strconv.Itoa(i)}
			r, err := client.Dial(f)
			sourceOK := !d.source.IsValid() || r.Source == d.source
			if err == nil && r.Verdict == peer.OK && sourceOK {
				s.connections.recordReply(i)
			}
		}()
	})
	return s
}

// udpSender returns a function that sends UDP request number i to the destination d, always from the same socket.
// Replies are recorded in the request log q.
func udpSender(q *requestLog, d destination) (send func(i int)) {
	var c net.Conn
	return func(i int) {
		if c == nil { // Dial fails until the network is up, so retry it on each call
			var err error
			if c, err = net.Dial("udp", d.to.String()); err != nil {
				c = nil
				return
			}
			go receiveReplies(q, c, d.source)
		}
		// Ignore write errors, which report an ICMP error for an earlier request.
		_, _ = fmt.Fprintf(c, "%s%d ", peer.QuestionMark, i)
	}
}

// receiveReplies reads replies from the UDP socket c forever, and marks the matching requests in the log q as answered.
// If wantSource is a valid address, a reply counts only if the server saw the request come from that address.
func receiveReplies(q *requestLog, c net.Conn, wantSource netip.Addr) {
	from := ""
	if wantSource.IsValid() {
		from = fmt.Sprintf("%q:%q", "source", wantSource) // the JSON field in the server's reply
	}
	b := make([]byte, 1500)
	for {
		n, err := c.Read(b)
		if err != nil {
			time.Sleep(time.Millisecond) // an ICMP error; the socket is never closed
			continue
		}
		if i, err := strconv.Atoi(peer.Answer(b[:n])); err == nil && strings.Contains(string(b[:n]), from) {
			q.recordReply(i)
		}
	}
}

// requestLog records when each test request to one destination was sent, and whether it was answered. UDP packets and
// TCP connections have separate logs.
type requestLog struct {
	mu   sync.Mutex
	list []request
}

type request struct {
	sentAt   time.Time
	answered bool
}

// sendForever sends requests at the given interval, and never returns. For each request, it appends an entry to the
// log, and calls send with the entry's index. send must not wait for the reply, because that would delay the next
// request.
func (q *requestLog) sendForever(every time.Duration, send func(i int)) {
	for range time.Tick(every) {
		q.mu.Lock()
		i := len(q.list)
		q.list = append(q.list, request{sentAt: time.Now()})
		q.mu.Unlock()
		send(i)
	}
}

// recordReply marks request number i as answered. It ignores a reply that arrives peer.AnswerWithin or more after the
// request was sent.
func (q *requestLog) recordReply(i int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if i >= 0 && i < len(q.list) && time.Since(q.list[i].sentAt) < peer.AnswerWithin {
		q.list[i].answered = true
	}
}

// countLoss counts how many of the given requests were sent and lost, and finds the longest gap between answered
// requests. Unanswered requests at the end of the list also form a gap.
//
// countLoss ignores the requests before the first answered one. It also ignores requests so recent that a reply may
// still arrive.
func countLoss(list []request, now time.Time) (l loss) {
	var last time.Time
	for _, q := range list {
		if now.Sub(q.sentAt) < peer.AnswerWithin || (!q.answered && last.IsZero()) {
			continue
		}
		l.sent++
		if !last.IsZero() {
			l.longestGap = max(l.longestGap, q.sentAt.Sub(last))
		}
		if q.answered {
			last = q.sentAt
		} else {
			l.lost++
		}
	}
	return l
}

// loss holds how many requests were sent and lost, and the longest time without a reply.
type loss struct {
	sent, lost int
	longestGap time.Duration
}

// result returns the stream's loss statistics as two lines, one for UDP packets and one for TCP connections. Each line
// has the form "KIND SENT LOST GAP", where GAP is the longest time without a reply in milliseconds. result returns ""
// until both UDP and TCP have had a reply.
func (s *stream) result() string {
	text := ""
	for _, k := range []struct {
		name string
		q    *requestLog
	}{{"packets", &s.packets}, {"connections", &s.connections}} {
		k.q.mu.Lock()
		l := countLoss(k.q.list, time.Now())
		k.q.mu.Unlock()
		if l.sent == 0 {
			return ""
		}
		text += fmt.Sprintf("%s %d %d %d\n", k.name, l.sent, l.lost, l.longestGap.Milliseconds())
	}
	return text
}
