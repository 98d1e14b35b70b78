//go:build linux

package peer

import (
	"bufio"
	"bytes"
	"compress/flate"
	"encoding/base64"
	"encoding/binary"
	"encoding/gob"
	"io"
	"net/netip"
	"strings"
	"time"
)

// dictatedReplyPrefix starts a client message that tells the server exactly which bytes to send back. This lets any
// test server act as a DNS server. An encoded Reply follows the prefix. It is compressed, so that a single packet can
// request a response of several fragments.
const dictatedReplyPrefix = "say "

// requestReply asks the server to send back the DNS response in c.flow.Reply, and checks that the response arrives
// unchanged.
func (c *conn) requestReply() Result {
	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.BestCompression) // the level is valid, and a Buffer never fails
	_ = gob.NewEncoder(w).Encode(c.flow.Reply)
	_ = w.Close()
	_ = c.net.SetDeadline(time.Now().Add(AnswerWithin))
	question := dictatedReplyPrefix + base64.StdEncoding.EncodeToString(packed.Bytes()) + "\n"
	if _, err := io.WriteString(c.net, question); err != nil {
		return c.failureResult(err)
	}
	want := bytes.Join(c.flow.Reply.Pieces, nil)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c.net, got); err != nil {
		return c.failureResult(err)
	}
	if !bytes.Equal(got, want) {
		return Result{Verdict: Drop, Note: "the reply was no answer of DNS"}
	}
	return Result{Verdict: OK}
}

// replyPieces returns the server's response to a client's message (question), as one slice per packet. Normally this is
// the result of s.answer.
//
// A message that starts with dictatedReplyPrefix contains a Reply, and the response is then that Reply's Pieces. If the
// Reply has Cached set, replyPieces also stores that DNS response for later queries over TCP.
func (s *server) replyPieces(question string, source, to netip.Addr) [][]byte {
	text, dictated := strings.CutPrefix(strings.TrimSpace(question), dictatedReplyPrefix)
	packed := base64.NewDecoder(base64.StdEncoding, strings.NewReader(text))
	var reply Reply
	if !dictated || gob.NewDecoder(flate.NewReader(packed)).Decode(&reply) != nil {
		return [][]byte{s.answer(question, source, to)}
	}
	if reply.Cached != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.cache.Put(reply.Cached)
	}
	return reply.Pieces
}

// isQuery reports whether the next message in the reader r is a DNS query over TCP. It does not consume any input. Such
// a query starts with the high byte of its length, 0 or 1. The peers' own messages are text, and never start with those
// bytes.
func isQuery(r *bufio.Reader) bool {
	first, err := r.Peek(1)
	return err == nil && first[0] < 2
}

// answerQuery reads one DNS query in TCP framing from r, and writes the response to w. The response comes from the
// server's DNS cache, which clients fill through Reply.Cached.
func (s *server) answerQuery(r *bufio.Reader, w io.Writer) error {
	length, err := r.Peek(2)
	if err != nil {
		return err
	}
	query := make([]byte, 2+int(binary.BigEndian.Uint16(length)))
	if _, err := io.ReadFull(r, query); err != nil {
		return err
	}
	s.mu.Lock()
	reply := s.cache.Reply(query)
	s.mu.Unlock()
	_, err = w.Write(reply)
	return err
}
