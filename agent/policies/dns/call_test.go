package dns

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	miekg "github.com/miekg/dns"
)

func TestQueryFor(t *testing.T) {
	for _, c := range []struct{ dnssec, unchecked bool }{{}, {true, false}, {false, true}} {
		query, ok := QueryFor(reply(t, "A.test.", func(m *miekg.Msg) {
			m.Question[0].Qtype = miekg.TypeAAAA
			m.CheckingDisabled = c.unchecked
			m.Ns = m.Answer
			m.Extra = m.Answer
			m.SetEdns0(1232, c.dnssec)
		}, "a.test. AAAA 2001:db8::1"))
		var m miekg.Msg
		if err := m.Unpack(query); !ok || err != nil {
			t.Fatal(ok, err)
		}
		want := []miekg.Question{{Name: "A.test.", Qtype: miekg.TypeAAAA, Qclass: miekg.ClassINET}}
		dnssec := m.IsEdns0() != nil && m.IsEdns0().Do()
		if m.Response || !m.RecursionDesired || !slices.Equal(m.Question, want) || len(m.Answer)+len(m.Ns) > 0 ||
			dnssec != c.dnssec || m.CheckingDisabled != c.unchecked {
			t.Errorf("%+v: got\n%s", c, &m)
		}
	}
}

// FuzzCall delivers the segments of a reply duplicated and in random order, mixed with segments of another connection
// on the same port. Both connections use the same server sequence numbers, which a hostile Pod can arrange.
func FuzzCall(f *testing.F) {
	for seed := range uint64(50) {
		f.Add(seed, ^uint32(seed), ^uint32(2*seed), []byte("the genuine message"))
	}
	f.Fuzz(func(t *testing.T, seed uint64, client, server uint32, message []byte) {
		if len(message) > 200 {
			return // a longer message may need more than maxPieces
		}
		const port, query = 256, "query"
		rng := rand.New(rand.NewPCG(seed, 0))
		stream := framed(message)
		afterQuery := client + 1 + 2 + uint32(len(query))
		var segments []Segment
		for at := 0; at < len(stream); at += 2 {
			s := Segment{To: port, Seq: server + 1 + uint32(at), Ack: afterQuery, Flags: ack,
				Data: stream[at:min(at+2+rng.IntN(9), len(stream))]}
			other := s
			other.Ack, other.Data = afterQuery+1+rng.Uint32N(1000), bytes.Repeat([]byte{'x'}, len(s.Data))
			segments = append(segments, s, s, other)
		}
		handshake := Segment{To: port, Seq: server, Ack: client + 1, Flags: syn | ack}
		segments = append(segments, handshake)
		rng.Shuffle(len(segments), func(a, b int) { segments[a], segments[b] = segments[b], segments[a] })
		foreign := Segment{To: port, Seq: server + 2, Ack: client + 2, Flags: syn | ack}

		call, _ := NewCall(port, client, []byte(query))
		for _, s := range append([]Segment{foreign, handshake}, segments...) {
			if !call.Owns(s) {
				continue
			}
			sent, got := call.Take(s)
			switch {
			case s.Flags&syn != 0 && (sent[0].Seq != client+1 || !bytes.Equal(sent[0].Data, framed([]byte(query)))):
				t.Fatalf("the handshake is followed by %+v", sent)
			case got == nil:
				continue
			case !bytes.Equal(got, message) || sent[0].Flags != rst || sent[0].Seq != afterQuery:
				t.Fatalf("got %q and sent %+v, want %q", got, sent, message)
			}
			return
		}
		t.Error("the reply was not read")
	})
}

func TestRefuse(t *testing.T) {
	from := netip.MustParseAddr("10.96.0.10")
	to := netip.MustParseAddr("10.10.1.2")
	for flags, resets := range map[byte]int{ack: 1, ack | fin: 1, ack | rst: 0, syn: 0} {
		s, _ := Segment{From: Port, To: 256, Seq: 5, Ack: 9, Flags: flags}.Packet(from, to).Segment()
		got := Refuse(s)
		if len(got) != resets || (resets > 0 && (got[0].From != 256 || got[0].Seq != 9 || got[0].Flags != rst)) {
			t.Errorf("flags %#x: got %+v", flags, got)
		}
	}
}
