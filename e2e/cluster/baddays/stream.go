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

// How often is asked: by datagrams of one flow, and by a new TCP connection each time.
const (
	packetInterval     = 10 * time.Millisecond
	connectionInterval = 50 * time.Millisecond
)

// destination is whom a stream asks.
type destination struct {
	to     netip.AddrPort
	source netip.Addr // that the other end has to see; none: any
}

func parseDestination(text string) (d destination, err error) {
	to, source, has := strings.Cut(text, "/")
	if d.to, err = netip.ParseAddrPort(to); err == nil && has {
		d.source, err = netip.ParseAddr(source)
	}
	return d, err
}

// stream is one flow of datagrams to a destination, and new connections beside it.
type stream struct{ packets, connections requestLog }

func startStream(client *peer.Client, d destination) *stream {
	s := &stream{}
	go s.packets.sendForever(packetInterval, udpSender(&s.packets, d))
	go s.connections.sendForever(connectionInterval, func(i int) {
		go func() {
			f := peer.Flow{Proto: "tcp", To: d.to.Addr(), Port: d.to.Port(), Token: strconv.Itoa(i)}
			r, err := client.Dial(f)
			if err == nil && r.Verdict == peer.OK && (!d.source.IsValid() || r.Source == d.source) {
				s.connections.recordReply(i)
			}
		}()
	})
	return s
}

// udpSender returns what sends a question from one port, and notes the answers that come there.
func udpSender(q *requestLog, d destination) (send func(i int)) {
	var c net.Conn
	return func(i int) {
		if c == nil { // a network that is not there yet refuses the socket
			var err error
			if c, err = net.Dial("udp", d.to.String()); err != nil {
				c = nil
				return
			}
			go receiveReplies(q, c, d.source)
		}
		// What an ICMP error says of an earlier question is no matter.
		_, _ = fmt.Fprintf(c, "%s%d ", peer.QuestionMark, i)
	}
}

func receiveReplies(q *requestLog, c net.Conn, source netip.Addr) {
	from := ""
	if source.IsValid() {
		from = fmt.Sprintf("%q:%q", "source", source) // as the server says it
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

// requestLog are those of one kind, in the order in which they were asked.
type requestLog struct {
	mu   sync.Mutex
	list []request
}

type request struct {
	sentAt   time.Time
	answered bool
}

// sendForever asks for ever. What waits for the answer may not keep the next question waiting.
func (q *requestLog) sendForever(every time.Duration, send func(i int)) {
	for range time.Tick(every) {
		q.mu.Lock()
		i := len(q.list)
		q.list = append(q.list, request{sentAt: time.Now()})
		q.mu.Unlock()
		send(i)
	}
}

// recordReply notes an answer, if it came in time.
func (q *requestLog) recordReply(i int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if i >= 0 && i < len(q.list) && time.Since(q.list[i].sentAt) < peer.AnswerWithin {
		q.list[i].answered = true
	}
}

// countLoss says how many questions there were from the first answer on until an answer may still come, how many were lost,
// and the longest time between two that were answered.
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

// loss is what became of questions.
type loss struct {
	sent, lost int
	longestGap time.Duration
}

// result is empty until both kinds had an answer.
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
