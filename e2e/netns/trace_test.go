//go:build linux

package netns

import (
	"net/netip"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// A trace follows the real packet across nodes, to the endpoint that it reached, and marks only a real drop.
func TestTraceShowsTheRealPath(t *testing.T) {
	c := nodesWith(t, currentPrograms(t), runner.Options{NoInvariants: true}, `nodes n1 n2
pod default/a node=n1
for I in 1..3 {
  pod default/b$I node=n2 app=b
}
pod default/closed node=n2 app=closed
apply s.yaml
apply policy.yaml
settle
`+service+`-- policy.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: closed}}}
`)
	g := NewWithT(t)
	trace := func(f runner.Flow) (lines []runner.TraceLine, backend string) {
		f.From = runner.Machine{Name: "default/a"}
		lines = c.Traced(func() {
			result, err := c.Probe(f)
			g.Expect(err).NotTo(HaveOccurred())
			backend = result.To.String()
		})
		return lines, backend
	}
	line := func(node, where, text string) OmegaMatcher {
		return And(HaveField("Node", node), HaveField("Where", HavePrefix(where)),
			HaveField("Text", ContainSubstring(text)))
	}
	dropped := HaveField("Drop", true)

	for _, proto := range []uint8{packet.ProtoTCP, packet.ProtoUDP, packet.ProtoTCP, packet.ProtoUDP} {
		lines, backend := trace(runner.Flow{To: netip.MustParseAddr("10.96.0.99"), Port: 80, Proto: proto})
		g.Expect(lines).NotTo(ContainElement(dropped))
		g.Expect(lines).To(ContainElements(
			line("n1", "table 35", "nat(dst="+backend+":8080)"),
			line("n2", "link b", "-> "+backend+":8080"),
			line("n1", "link a", "10.96.0.99:80 ->")))
	}

	closed := podOf(t, c, "default/closed").addr(false)
	lines, _ := trace(runner.Flow{To: closed, Port: defaultPort, Proto: packet.ProtoTCP})
	g.Expect(lines[:len(lines)-1]).NotTo(ContainElement(dropped))
	g.Expect(lines[len(lines)-1]).To(And(dropped, line("n2", "table 98 PolicyDenied", "")))
}
