//go:build linux

package netns

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath/host"
	"towtank/internal/sim/underlay"
	"towtank/sim/packet"
)

// hostSources has the source addresses that a node's own configuration gives to the packets of Pods without an Egress.
type hostSources struct {
	// cardMAC and card are the MAC address and the IP addresses of the second card, if it is in a network.
	cardMAC string
	card    []netip.Addr
	// translated are the addresses in the SNAT rules of other software.
	translated []netip.Addr
}

// addCardAddress records that the second card of the named node has the address a.
func (l *egressSources) addCardAddress(node string, a netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	own.cardMAC = macOf(underlay.CardPort(node))
	own.card = append(own.card, a)
	l.hostsByNode[node] = own
}

// addHostNAT records the addresses of the SNAT rules in a shell command that a scenario runs on the named node. It
// forgets the address of a rule that the command deletes.
func (l *egressSources) addHostNAT(node, command string) {
	if strings.Contains(command, host.SetPrefix) {
		return // it changes a chain of the agent
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	words := strings.Fields(command)
	for i := 1; i < len(words); i++ {
		a, err := netip.ParseAddr(words[i])
		if err != nil || words[i-1] != "--to-source" {
			continue
		}
		if !slices.Contains(words, "-D") {
			own.translated = append(own.translated, a)
		} else if k := slices.Index(own.translated, a); k >= 0 {
			own.translated = slices.Delete(own.translated, k, k+1)
		}
	}
	l.hostsByNode[node] = own
}

// plainSources returns the addresses with which the frame p of a Pod without an Egress may leave the node. The
// addresses in transport are those of the node's first card.
func (h hostSources) plainSources(p *packet.Packet, transport []netip.Addr) []netip.Addr {
	if p.EthSrc.String() == h.cardMAC {
		return slices.Concat(h.card, h.translated)
	}
	return slices.Concat(transport, h.translated)
}
