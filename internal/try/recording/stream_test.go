package recording_test

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

func TestHubbleAsAStream(t *testing.T) {
	const packet = `{"flow":{"time":"2026-01-01T10:00:00Z","verdict":"FORWARDED","IP":{"source":"10.0.0.%d",` +
		`"destination":"10.0.0.%d"},"l4":{"TCP":{"source_port":%d,"destination_port":%d}},"is_reply":%v}}` + "\n"
	var text, packed bytes.Buffer
	for port := 40000; port < 44000; port++ { // more than one chunk; each reply has the port of a Service
		fmt.Fprintf(&text, packet+packet, 1, 2, port, 8080, false, 2, 1, 80, port, true)
	}
	fmt.Fprintf(&text, packet, 2, 1, 90, 50000, true) // its request was not seen
	w := gzip.NewWriter(&packed)
	_, _ = w.Write(text.Bytes())
	_ = w.Close()
	g := NewWithT(t)
	for name, data := range map[string]string{"gzipped": packed.String(), "cut": text.String() + packet[:20],
		"indented": strings.ReplaceAll(text.String(), ",", ",\r\n")} {
		r, err := read(data)
		g.Expect(err).NotTo(HaveOccurred(), name)
		g.Expect(connections(r)).To(ConsistOf(HaveSuffix("TCP/8080 x4000"), HaveSuffix("TCP/90 x1")), name)
	}
	r, err := read(packed.String()[:packed.Len()/2])
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(r.Gaps).To(ContainElement(ContainSubstring("cut off")))
	_, err = read(text.String() + packet[:20] + "\n" + text.String())
	g.Expect(err).To(MatchError(HavePrefix("f:8002: not JSON")))
}
