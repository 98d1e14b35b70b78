package shell

import (
	"bytes"
	"encoding/gob"
	"net/netip"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/boundary"
)

func TestEncodingsOfAHandover(t *testing.T) {
	g := NewWithT(t)
	end := netip.MustParseAddrPort
	h := boundary.Handover{Step: boundary.Answer, From: "n1", ID: 7, Connections: []boundary.EgressConnection{
		{Proto: 6, Pod: end("10.10.1.2:4000"), Server: end("192.0.2.1:443"), As: end("172.18.0.50:1024"),
			Replied: true, Seconds: 86400},
		{Proto: 17, Pod: end("[fd00:10::2]:1"), Server: end("[2001:db8::1]:53"), As: end("[fd00:18::50]:65535"),
			Closing: true, Seconds: 1},
	}}
	encode := func() []byte {
		b, err := encodeHandover(h)
		g.Expect(err).NotTo(HaveOccurred())
		return bytes.TrimPrefix(b, []byte(handoverPrefix))
	}
	var released boundary.Handover
	g.Expect(gob.NewDecoder(bytes.NewReader(encode())).Decode(&released)).To(Succeed())
	g.Expect(released).To(Equal(h), "an agent that sends no Attempt knows only gob")
	g.Expect(decodeHandover(encode())).To(Equal(h))

	h.Attempt = 2
	h.Part = 1
	h.Parts = 3
	packed := encode()
	g.Expect(decodeHandover(packed)).To(Equal(h))
	_, err := decodeHandover(packed[:len(packed)-1])
	g.Expect(err).To(MatchError(ContainSubstring("cut off")))
}
