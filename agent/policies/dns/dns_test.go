package dns

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

// reply builds a DNS reply with miekg/dns, so that the tests do not depend on the library that Read uses.
func reply(t testing.TB, question string, change func(*miekg.Msg), records ...string) []byte {
	t.Helper()
	m := new(miekg.Msg).SetQuestion(question, miekg.TypeA)
	m.Response = true
	m.Compress = true
	for _, text := range records {
		r, err := miekg.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		m.Answer = append(m.Answer, r)
	}
	if change != nil {
		change(m)
	}
	packed, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return packed
}

func describe(message []byte) string {
	answer, ok := Read(message)
	if !ok {
		return "ignored"
	}
	text := answer.Name
	for _, a := range answer.Addresses {
		text += fmt.Sprintf(" %s/%d", a.Addr, a.TTLSeconds)
	}
	return text
}

func TestRead(t *testing.T) {
	const one = "a.test. 5 A 192.0.2.1"
	for name, c := range map[string]struct {
		message []byte
		want    string
	}{
		"both families": {reply(t, "A.Test.", nil, one, "a.TEST. 9 AAAA 2001:db8::1"),
			"a.test 192.0.2.1/5 2001:db8::1/9"},
		"a chain in any order": {reply(t, "c.test.", nil, one, "b.test. CNAME a.test.", "c.test. CNAME B.test."),
			"c.test 192.0.2.1/5"},
		"another name": {reply(t, "b.test.", nil, one), "b.test"},
		"a loop":       {reply(t, "a.test.", nil, one, "a.test. CNAME a.test."), "ignored"},
		"another section": {reply(t, "a.test.", func(m *miekg.Msg) {
			m.Extra = m.Answer
			m.Answer = nil
		}, one),
			"a.test"},
		"a query":   {reply(t, "a.test.", func(m *miekg.Msg) { m.Response = false }, one), "ignored"},
		"an update": {reply(t, "a.test.", func(m *miekg.Msg) { m.Opcode = miekg.OpcodeUpdate }, one), "ignored"},
		"an error":  {reply(t, "a.test.", func(m *miekg.Msg) { m.Rcode = miekg.RcodeRefused }, one), "ignored"},
		"two questions": {reply(t, "a.test.",
			func(m *miekg.Msg) { m.Question = append(m.Question, m.Question...) }, one),
			"ignored"},
		"a dot in a label": {reply(t, `a\.test.`, nil, `a\.test. A 192.0.2.1`), "ignored"},
		"the Kelvin sign":  {reply(t, `\226\132\170.test.`, nil, `\226\132\170.test. A 192.0.2.1`), "ignored"},
		"extreme TTLs": {reply(t, "a.test.", nil, "a.test. 2147483648 A 192.0.2.1", "a.test. 2147483647 A 192.0.2.2"),
			"a.test 192.0.2.1/0 192.0.2.2/604800"},
		"cut off": {reply(t, "a.test.", nil, one)[:38], "ignored"},
	} {
		if got := describe(c.message); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// FuzzRead checks that miekg/dns also finds every address that Read returns for the question.
func FuzzRead(f *testing.F) {
	f.Add(reply(f, "c.test.", nil, "c.test. CNAME a.test.", "a.test. A 192.0.2.1", "b.test. AAAA 2001:db8::1"))
	f.Fuzz(func(t *testing.T, message []byte) {
		answer, ok := Read(message)
		var m miekg.Msg
		if !ok || m.Unpack(message) != nil {
			return
		}
		reached := map[string]bool{strings.ToLower(m.Question[0].Name): true}
		if !reached[answer.Name+"."] {
			t.Fatalf("the name is %q, and the question %q", answer.Name, m.Question[0].Name)
		}
		found := map[netip.Addr]bool{}
		for range m.Answer {
			for _, r := range m.Answer {
				if !reached[strings.ToLower(r.Header().Name)] {
					continue
				}
				if alias, is := r.(*miekg.CNAME); is {
					reached[strings.ToLower(alias.Target)] = true
				} else if kind := r.Header().Rrtype; kind == miekg.TypeA || kind == miekg.TypeAAAA {
					a, _ := netip.ParseAddr(miekg.Field(r, 1))
					found[a.Unmap()] = true
				}
			}
		}
		for _, a := range answer.Addresses {
			if !found[a.Addr] {
				t.Fatalf("%s is not in\n%s", a.Addr, &m)
			}
		}
	})
}

func segment(at uint32, flags byte, data []byte) Packet {
	tcp := make([]byte, tcpHeader)
	tcp[1] = Port
	tcp[12] = 5 << 4
	tcp[13] = flags
	binary.BigEndian.PutUint32(tcp[4:], at)
	return Packet{Proto: protoTCP, Data: append(tcp, data...)}
}

func framed(message []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
}

// FuzzJoiner cuts a connection and a datagram into pieces that overlap, repeat and arrive in any order.
func FuzzJoiner(f *testing.F) {
	for seed := range uint64(50) {
		f.Add(seed, ^uint32(seed), []byte("the first message"), []byte("the second"))
	}
	f.Fuzz(func(t *testing.T, seed uint64, start uint32, first, second []byte) {
		if len(first)+len(second) > 200 {
			return // longer messages may need more than maxPieces
		}
		rng := rand.New(rand.NewPCG(seed, 0))
		stream := slices.Concat(framed(first), framed(second))
		datagram := slices.Concat([]byte{0, Port, 0, 0, 0, byte(udpHeader + len(first)), 0, 0}, first)
		var segments, fragments []Packet
		for at := 0; at < len(stream); at += 2 {
			segments = append(segments, segment(start+1+uint32(at), 0, stream[at:min(at+2+rng.IntN(9), len(stream))]))
		}
		for at := 0; at < len(datagram); at += 8 {
			end := min(at+8, len(datagram))
			p := Packet{Proto: protoUDP, Data: datagram[at:end], Offset: at, More: end < len(datagram)}
			fragments = append(fragments, p)
		}
		check := func(want [][]byte, inOrder int, packets ...Packet) {
			rest := packets[inOrder:]
			rng.Shuffle(len(rest), func(a, b int) { rest[a], rest[b] = rest[b], rest[a] })
			var j Joiner
			var got [][]byte
			for _, p := range packets {
				got = append(got, j.Add(p, time.Time{})...)
			}
			if !slices.EqualFunc(got, want, bytes.Equal) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		check([][]byte{first, second}, 1, slices.Concat([]Packet{segment(start, syn, nil)}, segments, segments)...)
		check([][]byte{first}, 0, fragments...)
	})
}

func TestJoinerReadsOnlyWholeConnections(t *testing.T) {
	var j Joiner
	now := time.Time{}
	message := framed([]byte("forged within a TXT record"))
	got := j.Add(segment(1, 0, message), now) // without a handshake
	j.Add(segment(0, syn, nil), now)
	got = append(got, j.Add(segment(100, 0, message), now)...) // after a gap
	got = append(got, j.Add(segment(1, 0, message), now.Add(streamTimeout+1))...)
	if got != nil {
		t.Errorf("read %q", got)
	}
}

func TestJoinerDoesNotMixDatagrams(t *testing.T) {
	genuine := reply(t, "a.test.", nil, "a.test. A 192.0.2.1")
	datagram := slices.Concat([]byte{0, Port, 0, 0, 0, byte(udpHeader + len(genuine)), 0, 0}, genuine)
	const cut = 40 // before the address
	one := netip.MustParseAddr("10.10.1.2")
	other := netip.MustParseAddr("10.10.1.3")
	head := Packet{Proto: protoUDP, ID: 7, Sender: one, Data: datagram[:cut], More: true}
	for name, c := range map[string]struct {
		sender netip.Addr
		after  time.Duration
		joined int
	}{
		"the same datagram":          {one, time.Millisecond, 1},
		"another endpoint's":         {other, time.Millisecond, 0},
		"after the IDs have wrapped": {one, time.Second, 0},
	} {
		var j Joiner
		j.Add(head, time.Time{})
		tail := Packet{Proto: protoUDP, ID: 7, Sender: c.sender, Data: datagram[cut:], Offset: cut}
		if got := j.Add(tail, time.Time{}.Add(c.after)); len(got) != c.joined {
			t.Errorf("%s: got %d messages, want %d", name, len(got), c.joined)
		}
	}
}

func TestJoinerIsBounded(t *testing.T) {
	var j Joiner
	for i := range uint32(2000) {
		p := Packet{Proto: protoUDP, ID: i / 20 % 90, Offset: 8 + 8*int(i), More: true, Data: make([]byte, i)}
		j.Add(p, time.Time{})
		kept := 0
		for _, x := range j.buffers {
			for _, piece := range x.outOfOrder {
				kept += len(piece)
			}
		}
		if kept > maxBytes || len(j.buffers) > maxBuffers || (i > 0 && kept == 0) {
			t.Fatalf("after %d fragments it has %d bytes of %d datagrams", i, kept, len(j.buffers))
		}
	}
}
