package shell

import (
	"fmt"
	"io"
	"time"

	"towtank/agent"
)

// peersByState counts the WireGuard peers in each state. States without peers are included with a count of 0.
func peersByState(e *agent.Encryption) map[string]int {
	n := map[string]int{agent.PeerEncrypted: 0, agent.PeerNoKey: 0, agent.PeerNoHandshake: 0}
	for _, p := range e.Peers {
		n[p.State]++
	}
	return n
}

func sampleEncryption(s *sample, e *agent.Encryption) {
	if e == nil {
		return
	}
	s.gauge("encryption_key_published", "1 if this node's current WireGuard public key is in its Node's annotation.",
		boolToInt(e.Published), "mode", e.Mode)
	for state, n := range peersByState(e) {
		s.gauge("encryption_peers", "Number of other nodes, by the state of the WireGuard connection to them.",
			n, "state", state)
	}
}

func printEncryption(w io.Writer, e *agent.Encryption) {
	if e == nil {
		return
	}
	fmt.Fprintf(w, "encryption\t%s, public key: %s, published: %s\n", e.Mode, e.PublicKey, yesNo(e.Published))
	for _, p := range e.Peers {
		fmt.Fprintf(w, "peer\t%s: %s", p.Node, p.State)
		if !p.LastHandshake.IsZero() {
			fmt.Fprintf(w, ", last handshake %s ago", time.Since(p.LastHandshake).Round(time.Second))
		}
		fmt.Fprintln(w)
	}
}
