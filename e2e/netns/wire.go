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

	"towtank/agent/config"
	"towtank/e2e/machine/space"
	"towtank/internal/peer"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/frames"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// wireChecker checks invariant 4 on real nodes. It inspects the source address of every frame that a node sends to the
// fabric. The token in a probe's payload also identifies the Pod that sent it. The rules for the source address are:
//
//	any frame            not an address that is only used between a bridge and its host
//	a tunnel packet      an address of the node; the rule above also applies to the inner packet
//	outside a tunnel     no Pod address (with traffic=encap), except in replies from a dialled address
//	a TCP SYN            an address of the node, or of an external host or node whose packet it forwards
//	a Pod's new request  to an external host: one of the Pod's allowed egress addresses
//
// As in the simulator, later packets of a connection may keep its original address, even if that breaks the connection.
// And a node may send packets untranslated after a command has removed its rules; see natRules.
type wireChecker struct {
	c    *cluster
	opts *wireOptions
	stop chan struct{}

	mu           sync.Mutex
	addressSpans map[string]map[netip.Addr]*addressSpan // by node name and address
	dialled      map[netip.Addr]bool
	clients      map[netip.Addr]bool    // addresses of external hosts
	egressProbes map[string]egressProbe // by token
	// openerBySYN records the node that sent each SYN from one of its own addresses. Another node, which has just
	// released the destination address, may forward that SYN.
	openerBySYN map[synTuple]string
	suspects    []suspectSYN
	reported    frames.BadFrames
	violations  []invariant.Result

	requirements map[string]encryptionRequirement // by node name; see setRequirement
	natByNode    map[string]natRules
}

type wireOptions struct {
	pods      []netip.Prefix // the Pod networks
	tunnelled bool
}

// addressSpan is the period in which a node had an address. to is zero while the node still has it.
type addressSpan struct {
	from, to time.Time
	entries  map[addressEntry]bool
}

// addressEntry identifies one of the kernel's entries for an address. A node can have an address on several links at
// once, and an IPv4 address with several prefix lengths on one link.
type addressEntry struct{ linkIndex, prefixLength int }

// egressProbe is a new connection from a Pod to an external host.
type egressProbe struct {
	from podFamily
	node string
	to   netip.Addr
	exit exitDevice
}

// synTuple identifies a TCP SYN by its source and destination.
type synTuple struct{ from, to netip.AddrPort }

func synTupleOf(p *packet.Packet) synTuple {
	return synTuple{netip.AddrPortFrom(p.Src, p.SrcPort), netip.AddrPortFrom(p.Dst, p.DstPort)}
}

// suspectSYN is a captured TCP SYN whose source address the sending node was not known to have. The netlink
// notification for that address may still arrive, so takeViolations checks the SYN again later.
type suspectSYN struct {
	at   time.Time
	node string
	p    *packet.Packet
}

// These grace periods extend the time in which a node may use an address as its source. graceBefore applies before the
// address is reported as added, because the netlink notification can arrive after the frame. graceAfter applies after
// the address is removed, because packets can still be in flight.
const (
	graceBefore = time.Second
	graceAfter  = 1500 * time.Millisecond
)

func newWireChecker(c *cluster) *wireChecker {
	w := &wireChecker{
		c:            c,
		stop:         make(chan struct{}),
		addressSpans: map[string]map[netip.Addr]*addressSpan{},
		dialled:      map[netip.Addr]bool{},
		clients:      map[netip.Addr]bool{},
		egressProbes: map[string]egressProbe{},
		reported:     frames.BadFrames{},
		requirements: map[string]encryptionRequirement{},
		natByNode:    map[string]natRules{},
		openerBySYN:  map[synTuple]string{},
	}
	w.opts = &wireOptions{
		pods:      []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16"), netip.MustParsePrefix("fd00:10::/32")},
		tunnelled: c.opts.TrafficMode == config.Encap,
	}
	c.fabric.Listen(w.checkFrame)
	if c.management != nil {
		c.management.Listen(w.checkFrame)
	}
	return w
}

// watchAddresses tracks the IP addresses in a node's namespace s through netlink, until the namespace is closed.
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
					length, _ := u.LinkAddress.Mask.Size()
					w.updateAddress(node, a.Unmap(), addressEntry{u.LinkIndex, length}, u.NewAddr)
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

// updateAddress records that address a was added to a link of the named node, or removed if the flag added is false.
func (w *wireChecker) updateAddress(node string, a netip.Addr, entry addressEntry, added bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.addressSpans[node][a]
	if added && (s == nil || !s.to.IsZero()) {
		s = &addressSpan{from: time.Now(), entries: map[addressEntry]bool{}}
		w.addressSpans[node][a] = s
	}
	switch {
	case added:
		s.entries[entry] = true
	case s != nil:
		delete(s.entries, entry)
		if len(s.entries) == 0 && s.to.IsZero() {
			s.to = time.Now()
		}
	}
}

// hadAddress reports whether the named node had address a at the given time, allowing for graceBefore and graceAfter.
// The caller holds w.mu.
func (w *wireChecker) hadAddress(node string, a netip.Addr, at time.Time) bool {
	s := w.addressSpans[node][a]
	if s == nil {
		return false
	}
	added := s.from.Before(at.Add(graceBefore))
	notRemoved := s.to.IsZero() || s.to.Add(graceAfter).After(at)
	return added && notRemoved
}

// hasAddress reports whether a node has address a now.
func (w *wireChecker) hasAddress(node string, a netip.Addr) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.addressSpans[node][a]
	return s != nil && s.to.IsZero()
}

// recordDial records the destination of the new connection f. Call it before the first packet is sent.
//
// If the connection goes from a Pod to an external host, recordDial also records the token, the unique string in the
// request's payload. checkFrame uses the token to recognise the request and check its egress source address. The token
// is not recorded if keepOpen is true, or if the connection has a fixed source port.
func (w *wireChecker) recordDial(from *source, f runner.Flow, token string, keepOpen bool) {
	var exit exitDevice
	if from.pod != "" && from.m != nil {
		exit = w.c.egressSources.findExit(from.m, podFamily{from.pod, f.To.Is6()}, f.To)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dialled[f.To] = true
	// With a fixed source port, the connection may match an old conntrack entry, and keep that entry's source address.
	if from.pod == "" || from.m == nil || f.SPort != 0 || keepOpen || !w.clients[f.To] {
		return
	}
	w.egressProbes[token] = egressProbe{podFamily{from.pod, f.To.Is6()}, from.m.name, f.To, exit}
}

// addClient registers the addresses of an external host.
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

// checkFrame checks the source address and encryption of a captured frame, and records any violations. The sender is
// the name of the machine that sent the frame. Frames from external hosts are ignored.
func (w *wireChecker) checkFrame(sender string, frame []byte) {
	p, _, err := packet.Unmarshal(frame)
	if err != nil || (p.EthType != packet.EthARP && !p.IsIP()) {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.addressSpans[sender] == nil {
		return // an external host
	}
	fromLinkLocal6 := p.Src.Is6() && p.Src.IsLinkLocalUnicast()
	if p.IsIP() && (fromLinkLocal6 || p.Src.IsUnspecified()) {
		return
	}
	w.checkEncrypted(sender, p)
	p.Inner = decapsulate(p, frame)
	has := func(a netip.Addr) bool { return w.hadAddress(sender, a, time.Now()) }
	why := frames.BadSource(p, has, w.isTransport)
	w.recordViolation(sender, why, p)
	if why == "" && p.IsIP() && p.Inner == nil {
		w.checkUntunnelled(sender, p, frame)
	}
}

// checkUntunnelled checks the source address of IP packet p, which a node has sent outside a tunnel, and records any
// violations. The sender is the name of that node. The caller must hold w.mu.
func (w *wireChecker) checkUntunnelled(sender string, p *packet.Packet, frame []byte) {
	pod := containsAddr(w.opts.pods, p.Src)
	first := p.Proto == packet.ProtoTCP && p.Frag < 2 && p.TCPFlags&(packet.SYN|packet.ACK) == packet.SYN
	switch {
	case w.dialled[p.Src]: // a reply from the dialled address
	case pod && w.opts.tunnelled:
		w.recordViolation(sender, "an address of a Pod network leaves the node outside the tunnel", p)
		return
	case pod && first && !w.c.opts.NoSNAT && !containsAddr(w.opts.pods, p.Dst) && !w.isTransport(p.Dst):
		w.recordViolation(sender, "an address of a Pod network leaves the cluster", p)
		return
	case first && w.hadAddress(sender, p.Src, time.Now()):
		w.openerBySYN[synTupleOf(p)] = sender
	case !pod && first && !w.isClient(p.Src):
		w.suspects = append(w.suspects, suspectSYN{time.Now(), sender, p})
	}
	token, echoed := peer.Question(frame)
	if echoed {
		return
	}
	a, ok := w.egressProbes[token]
	if !ok || a.to != p.Dst || a.node == "" {
		return
	}
	if ok, want := w.c.egressSources.allows(a, p); !ok {
		why := fmt.Sprintf("a new connection of Pod %s to %s has source %s; it may have %s",
			a.from.pod, a.to, p.Src, want)
		w.recordViolation(sender, why, p)
	}
}

// isTransport reports whether any node has had address a since its last boot.
func (w *wireChecker) isTransport(a netip.Addr) bool {
	for _, held := range w.addressSpans {
		if held[a] != nil {
			return true
		}
	}
	return false
}

// isClient reports whether address a belongs to an external host. That includes the host that serves the endpoints of
// Services without a selector. Nodes may forward packets from such addresses.
func (w *wireChecker) isClient(a netip.Addr) bool {
	return a == endpointVia4 || a == endpointVia6 || endpointNet4.Contains(a) || endpointNet6.Contains(a) ||
		w.clients[a]
}

// These are the UDP ports of VXLAN (RFC 7348) and Geneve (RFC 8926), and the length of their fixed header in bytes.
const (
	vxlanPort, genevePort = 4789, 6081
	tunnelHeader          = 8
)

// decapsulate returns the inner packet of the VXLAN or Geneve packet p. The argument frame holds the raw bytes of p. It
// returns nil if p is not a tunnel packet, and an empty packet if the inner frame cannot be parsed.
func decapsulate(p *packet.Packet, frame []byte) *packet.Packet {
	toTunnelPort := p.DstPort == vxlanPort || p.DstPort == genevePort
	if p.Proto != packet.ProtoUDP || p.Frag != 0 || !toTunnelPort {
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

// recordViolation records that the named node has sent packet p with a forbidden source address. It records nothing if
// the reason is empty, or if the same violation was reported before. The caller must hold w.mu.
func (w *wireChecker) recordViolation(node, reason string, p *packet.Packet) {
	if reason != "" && !w.excusesLostRules(node, reason, p) {
		w.violations = append(w.violations, w.reported.Note(node, reason, p)...)
	}
}

// takeViolations waits until all frames sent so far are checked, and then returns and clears the violations. A frame
// that the packet capture has lost also counts as a violation.
func (w *wireChecker) takeViolations() []invariant.Result {
	err := w.c.fabric.Sync()
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		detail := "not all frames could be checked: " + err.Error()
		w.violations = append(w.violations, invariant.Result{ID: 4, Detail: detail})
	}
	for len(w.suspects) > 0 {
		s := w.suspects[0]
		if d := graceBefore - time.Since(s.at); d > 0 { // the address notification may still arrive
			w.mu.Unlock()
			time.Sleep(d)
			w.mu.Lock()
		}
		w.suspects = w.suspects[1:]
		opener := w.openerBySYN[synTupleOf(s.p)]
		forwarded := opener != "" && opener != s.node
		if !w.hadAddress(s.node, s.p.Src, s.at) && !w.dialled[s.p.Src] && !forwarded {
			w.recordViolation(s.node, "the node does not have the source address, and nobody dialled it", s.p)
		}
	}
	out := w.violations
	w.violations = nil
	return out
}
