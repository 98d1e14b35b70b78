//go:build linux

package netns

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	vnetns "github.com/vishvananda/netns"

	"towtank/e2e/peer"
	"towtank/e2e/space"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/sim/packet"
)

// Invariant 4 on a real node: every frame that a node sends to the fabric is looked at. What is known of the one that
// carries a question of a probe is who asks, and so with which addresses it may leave; of the others what is in them.
//
//	any frame          no address that exists between a bridge and its host only
//	in a tunnel        from an address of the node; inside as above
//	outside a tunnel   no Pod's address (with traffic=encap), but in an answer to who dialled it
//	a first TCP packet from an address that the node has, or a client's or another node's that it passes on
//	a Pod's question   to an external host, on a new connection: from an address that the Pod may leave with
//
// Other packets of connections go on with the address that the connection has, or die of it: as in the simulator.
type wireChecker struct {
	c    *cluster
	opts *wireOptions
	stop chan struct{}

	mu           sync.Mutex
	addressSpans map[string]map[netip.Addr]*addressSpan // by node
	dialled      map[netip.Addr]bool
	clients      map[netip.Addr]bool    // addresses of external hosts
	egressProbes map[string]egressProbe // by token
	// openerBySYN has the node that opened each connection from an address of its own. Another node, which has just given up
	// the destination address, may pass the packet on.
	openerBySYN map[synTuple]string
	suspects    []suspectSYN
	reported    check.BadFrames
	violations  []check.Result

	requirements map[string]encryptionRequirement // by node, see requires
}

type wireOptions struct {
	pods      []netip.Prefix // the Pod networks
	tunnelled bool
}

// addressSpan is the time for which a node had an address: to is zero while it has.
type addressSpan struct {
	from, to time.Time
	links    map[int]bool // that have it, by index: one that goes from a link may still be on another
}

// egressProbe is a new connection of a Pod to an external host.
type egressProbe struct {
	from podFamily
	node string
	to   netip.Addr
}

// synTuple identifies the first packet of a TCP connection.
type synTuple struct{ from, to netip.AddrPort }

func synTupleOf(p *packet.Packet) synTuple {
	return synTuple{netip.AddrPortFrom(p.Src, p.SrcPort), netip.AddrPortFrom(p.Dst, p.DstPort)}
}

// suspectSYN is a first packet from an address that its node did not have, as far as was known.
type suspectSYN struct {
	at   time.Time
	node string
	p    *packet.Packet
}

// Times around that at which a node had an address: a frame may come before the news that it has it, and after it
// went what the kernel had under way.
const (
	graceBefore = time.Second
	graceAfter  = 1500 * time.Millisecond
)

func newWireChecker(c *cluster) *wireChecker {
	w := &wireChecker{c: c, stop: make(chan struct{}), addressSpans: map[string]map[netip.Addr]*addressSpan{}, dialled: map[netip.Addr]bool{},
		clients: map[netip.Addr]bool{}, egressProbes: map[string]egressProbe{}, reported: check.BadFrames{},
		requirements: map[string]encryptionRequirement{}, openerBySYN: map[synTuple]string{}}
	w.opts = &wireOptions{pods: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16"),
		netip.MustParsePrefix("fd00:10::/32")}, tunnelled: c.opts.Traffic == "encap"}
	c.fabric.Listen(w.checkFrame)
	return w
}

// watchAddresses follows which addresses a node has, from its boot until its namespace goes.
func (w *wireChecker) watchAddresses(node string, s *space.Space) error {
	h, err := vnetns.GetFromName(s.Name)
	if err != nil {
		return err
	}
	defer func() { _ = h.Close() }()
	updates := make(chan netlink.AddrUpdate, 64)
	done := make(chan struct{})
	if err := netlink.AddrSubscribeWithOptions(updates, done,
		netlink.AddrSubscribeOptions{Namespace: &h, ListExisting: true}); err != nil {
		return fmt.Errorf("addresses of %s: %w", node, err)
	}
	w.mu.Lock()
	w.addressSpans[node] = map[netip.Addr]*addressSpan{}
	w.mu.Unlock()
	go func() {
		defer close(done)
		for {
			select {
			case u, ok := <-updates:
				if !ok {
					return
				}
				if a, is := netip.AddrFromSlice(u.LinkAddress.IP); is {
					w.updateAddress(node, a.Unmap(), u.LinkIndex, u.NewAddr)
				}
			case <-w.stop:
				return
			case <-s.Done():
				return
			}
		}
	}()
	return nil
}

// updateAddress hears that a link of a node has an address, or has it no more.
func (w *wireChecker) updateAddress(node string, a netip.Addr, link int, has bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.addressSpans[node][a]
	if has && (s == nil || !s.to.IsZero()) {
		s = &addressSpan{from: time.Now(), links: map[int]bool{}}
		w.addressSpans[node][a] = s
	}
	switch {
	case has:
		s.links[link] = true
	case s != nil:
		delete(s.links, link)
		if len(s.links) == 0 && s.to.IsZero() {
			s.to = time.Now()
		}
	}
}

// hadAddress reports whether a node had an address about then.
func (w *wireChecker) hadAddress(node string, a netip.Addr, at time.Time) bool {
	s := w.addressSpans[node][a]
	return s != nil && s.from.Before(at.Add(graceBefore)) && (s.to.IsZero() || s.to.Add(graceAfter).After(at))
}

// hasAddress reports whether a node has an address now.
func (w *wireChecker) hasAddress(node string, a netip.Addr) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.addressSpans[node][a]
	return s != nil && s.to.IsZero()
}

// recordDial notes a new connection before its first packet.
func (w *wireChecker) recordDial(from *source, f scenarios.Flow, token string, kept bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dialled[f.To] = true
	// One whose client's port was used before may be known to conntrack from then.
	if from.pod == "" || from.m == nil || f.SPort != 0 || kept || !w.clients[f.To] {
		return
	}
	w.egressProbes[token] = egressProbe{podFamily{from.pod, f.To.Is6()}, from.m.name, f.To}
}

// addClient notes the addresses of a host outside the cluster.
func (w *wireChecker) addClient(addrs []netip.Addr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range addrs {
		w.clients[a] = true
	}
}

func containsAddr(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}

// checkFrame looks at a frame that a machine sends.
func (w *wireChecker) checkFrame(from string, frame []byte) {
	p, _, err := packet.Unmarshal(frame)
	if err != nil || (p.EthType != packet.EthARP && !p.IsIP()) {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.addressSpans[from] == nil {
		return // an external host
	}
	if p.IsIP() && ((p.Src.Is6() && p.Src.IsLinkLocalUnicast()) || p.Src.IsUnspecified()) {
		return
	}
	w.checkEncrypted(from, p)
	p.Inner = decapsulate(p, frame)
	has := func(a netip.Addr) bool { return w.hadAddress(from, a, time.Now()) }
	why := check.BadSource(p, has, w.isTransport)
	w.recordViolation(from, why, p)
	if why == "" && p.IsIP() && p.Inner == nil {
		w.checkUntunnelled(from, p, frame)
	}
}

// checkUntunnelled looks at a packet that is in no tunnel.
func (w *wireChecker) checkUntunnelled(from string, p *packet.Packet, frame []byte) {
	pod := containsAddr(w.opts.pods, p.Src)
	first := p.Proto == packet.ProtoTCP && p.Frag < 2 && p.TCPFlags&(packet.SYN|packet.ACK) == packet.SYN
	switch {
	case w.dialled[p.Src]: // an answer in the name of the address that was dialled
	case pod && w.opts.tunnelled:
		w.recordViolation(from, "an address of a Pod network leaves the node outside the tunnel", p)
		return
	case pod && first && !containsAddr(w.opts.pods, p.Dst) && !w.isTransport(p.Dst):
		w.recordViolation(from, "an address of a Pod network leaves the cluster", p)
		return
	case first && w.hadAddress(from, p.Src, time.Now()):
		w.openerBySYN[synTupleOf(p)] = from
	case !pod && first && !w.isClient(p.Src):
		w.suspects = append(w.suspects, suspectSYN{time.Now(), from, p})
	}
	token, echoed := peer.Question(frame)
	if echoed {
		return
	}
	a, ok := w.egressProbes[token]
	if !ok || a.to != p.Dst || a.node == "" {
		return
	}
	if ok, want := w.c.egressSources.allows(a.from, p.Src); !ok {
		w.recordViolation(from, fmt.Sprintf("a new connection of Pod %s to %s has source %s; it may have %s", a.from.pod, a.to,
			p.Src,
			want), p)
	}
}

// isTransport reports whether an address is a node's.
func (w *wireChecker) isTransport(a netip.Addr) bool {
	for _, held := range w.addressSpans {
		if held[a] != nil {
			return true
		}
	}
	return false
}

// isClient reports whether an address is that of a host outside the cluster: a node passes such packets on.
func (w *wireChecker) isClient(a netip.Addr) bool {
	return a == endpointVia4 || a == endpointVia6 || endpointNet4.Contains(a) || endpointNet6.Contains(a) ||
		w.clients[a]
}

// Ports of tunnels, and what stands before the frame inside (RFC 7348, RFC 8926), in bytes.
const (
	vxlanPort, genevePort = 4789, 6081
	tunnelHeader          = 8
)

// decapsulate returns what is in a tunnel's packet, an empty packet if that cannot be read; nil if it is none.
func decapsulate(p *packet.Packet, frame []byte) *packet.Packet {
	if p.Proto != packet.ProtoUDP || p.Frag != 0 || (p.DstPort != vxlanPort && p.DstPort != genevePort) {
		return nil
	}
	head := 14 + 40 + 8
	if p.Src.Is4() {
		head = 14 + int(frame[14]&15)*4 + 8
	}
	if len(frame) >= head+tunnelHeader && p.DstPort == genevePort {
		head += int(frame[head]&0x3f) * 4
	}
	if len(frame) >= head+tunnelHeader {
		if inner, _, err := packet.Unmarshal(frame[head+tunnelHeader:]); err == nil {
			return inner
		}
	}
	return &packet.Packet{}
}

// recordViolation notes a frame that must not be.
func (w *wireChecker) recordViolation(node, why string, p *packet.Packet) {
	w.violations = append(w.violations, w.reported.Note(node, why, p)...)
}

// takeViolations returns what was found since it was asked last. A frame that the capture has missed is a finding too.
func (w *wireChecker) takeViolations() []check.Result {
	err := w.c.fabric.Sync()
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.violations = append(w.violations, check.Result{ID: 4, Detail: "not all frames could be checked: " + err.Error()})
	}
	for len(w.suspects) > 0 {
		s := w.suspects[0]
		if d := graceBefore - time.Since(s.at); d > 0 { // the news that the node has it may still come
			w.mu.Unlock()
			time.Sleep(d)
			w.mu.Lock()
		}
		w.suspects = w.suspects[1:]
		opener := w.openerBySYN[synTupleOf(s.p)]
		if !w.hadAddress(s.node, s.p.Src, s.at) && !w.dialled[s.p.Src] && (opener == "" || opener == s.node) {
			w.recordViolation(s.node, "the node does not have the source address, and nobody dialled it", s.p)
		}
	}
	out := w.violations
	w.violations = nil
	return out
}
