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

	"towtank/e2e/peer"
)

// These are the intervals between a stream's UDP packets, which all belong to one flow, and between its new TCP
// connections.
const (
	packetInterval     = 10 * time.Millisecond
	connectionInterval = 50 * time.Millisecond
)

// destination is the server to which a stream sends its requests.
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

// udpSender returns a function that sends request number i to d, always from the same UDP socket. Replies are recorded
// in q.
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

// receiveReplies reads from c forever, and records the replies in q. If source is valid, a reply counts only if the
// server saw that source address.
func receiveReplies(q *requestLog, c net.Conn, source netip.Addr) {
	from := ""
	if source.IsValid() {
		from = fmt.Sprintf("%q:%q", "source", source) // the JSON field in the server's reply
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

// requestLog records the UDP or the TCP requests of a stream, in the order in which they were sent.
type requestLog struct {
	mu   sync.Mutex
	list []request
}

type request struct {
	sentAt   time.Time
	answered bool
}

// sendForever logs a request at each interval and calls send with its index. send must not wait for the reply, because
// that would delay the next request.
func (q *requestLog) sendForever(every time.Duration, send func(i int)) {
	for range time.Tick(every) {
		q.mu.Lock()
		i := len(q.list)
		q.list = append(q.list, request{sentAt: time.Now()})
		q.mu.Unlock()
		send(i)
	}
}

// recordReply marks request i as answered, unless the reply is later than peer.AnswerWithin.
func (q *requestLog) recordReply(i int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if i >= 0 && i < len(q.list) && time.Since(q.list[i].sentAt) < peer.AnswerWithin {
		q.list[i].answered = true
	}
}

// countLoss summarizes the requests in list. It ignores those before the first answered request, and those so recent
// that a reply may still arrive. The gap is measured from an answered request to the next answered one, or to the last
// request counted.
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

// result returns the contents of the stream's file: one line each for packets and connections, with the numbers sent
// and lost and the longest gap in milliseconds. It returns "" until both have had a reply.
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
