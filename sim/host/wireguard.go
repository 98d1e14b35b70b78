package host

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// wireGuard models a WireGuard link without cryptography. An outgoing packet is sealed (wrapped in a packet.Sealed) for
// the peer whose allowed IPs contain its destination. The receiver unseals it if it was sealed for the receiver's key,
// and if its source is in the sender's allowed IPs.
//
// Handshakes are sent as packets too, but they only update the status that the agent receives. Data does not wait for a
// handshake.
type wireGuard struct {
	key       string
	port      uint16
	peers     []*wireGuardPeer // sorted by key
	allowed   []host.AllowedIP // the longest prefix first
	lastEvent datapath.WireGuardEvent
}

type wireGuardPeer struct {
	host.WireGuardPeer
	handshake time.Time
}

// Timers of the WireGuard protocol: REKEY_TIMEOUT and REKEY_AFTER_TIME.
const (
	HandshakeRetry = 5 * time.Second
	rekeyAfter     = 120 * time.Second
)

func (n *Netns) newWireGuard() *wireGuard {
	var key []byte
	for range 4 {
		key = binary.BigEndian.AppendUint64(key, n.rand.Uint64())
	}
	return &wireGuard{key: base64.StdEncoding.EncodeToString(key)}
}

func (w *wireGuard) find(key string) (int, bool) {
	return slices.BinarySearchFunc(w.peers, key,
		func(p *wireGuardPeer, key string) int { return strings.Compare(p.PublicKey, key) })
}

func (w *wireGuard) peer(key string) *wireGuardPeer {
	if i, ok := w.find(key); ok {
		return w.peers[i]
	}
	return nil
}

// peerFor returns the WireGuard peer whose allowed IPs contain the given address, or nil if there is no such peer. If
// several peers match, the longest prefix wins.
func (w *wireGuard) peerFor(a netip.Addr) *wireGuardPeer {
	if i := slices.IndexFunc(w.allowed, func(x host.AllowedIP) bool { return x.Prefix.Contains(a) }); i >= 0 {
		return w.peer(w.allowed[i].PublicKey)
	}
	return nil
}

// ensurePeer returns the peer with the given public key, creating it if necessary. It returns nil for the link's own
// key, because Linux ignores such a peer.
func (w *wireGuard) ensurePeer(key, link string) *wireGuardPeer {
	if key == w.key {
		return nil
	}
	i, ok := w.find(key)
	if !ok {
		bare := host.WireGuardPeer{PublicKey: key, Link: link}
		w.peers = slices.Insert(w.peers, i, &wireGuardPeer{WireGuardPeer: bare})
	}
	return w.peers[i]
}

// wireGuardOf returns the named WireGuard link, or an error if there is no such link. Set del if the caller wants to
// delete something from the link. A missing link is then no error, and both results are nil.
func (n *Netns) wireGuardOf(name string, del bool) (*Link, error) {
	if l := n.links[name]; l != nil && l.wireGuard != nil {
		return l, nil
	}
	if del {
		return nil, nil
	}
	return nil, errNoDevice(name)
}

func (n *Netns) applyWireGuardPeer(o host.WireGuardPeer, del bool) error {
	l, err := n.wireGuardOf(o.Link, del)
	if l == nil {
		return err
	}
	w := l.wireGuard
	if del {
		w.peers = slices.DeleteFunc(w.peers, func(p *wireGuardPeer) bool { return p.PublicKey == o.PublicKey })
		w.allowed = slices.DeleteFunc(w.allowed, func(a host.AllowedIP) bool { return a.PublicKey == o.PublicKey })
		n.emitWireGuardEvent(w)
	} else if p := w.ensurePeer(o.PublicKey, o.Link); p != nil {
		p.WireGuardPeer = o
		n.keepAlive(l, p)
	}
	return nil
}

func (n *Netns) applyAllowedIP(o host.AllowedIP, del bool) error {
	l, err := n.wireGuardOf(o.Link, del)
	if l == nil {
		return err
	}
	w := l.wireGuard
	w.allowed = slices.DeleteFunc(w.allowed, func(a host.AllowedIP) bool { return a.Prefix == o.Prefix })
	if !del && w.ensurePeer(o.PublicKey, o.Link) != nil {
		w.allowed = append(w.allowed, o)
		slices.SortStableFunc(w.allowed, func(a, b host.AllowedIP) int { return b.Prefix.Bits() - a.Prefix.Bits() })
	}
	return nil
}

func (w *wireGuard) dump(out []datapath.Object) []datapath.Object {
	for _, p := range w.peers {
		out = append(out, p.WireGuardPeer)
	}
	for _, a := range w.allowed {
		out = append(out, a)
	}
	return out
}

// WireGuard returns the public key and handshakes of the namespace's WireGuard link, as last sent to Config.Events. It
// returns the zero value if there is no such link.
func (n *Netns) WireGuard() datapath.WireGuardEvent {
	for _, l := range n.byIndex {
		if l.wireGuard != nil {
			return l.wireGuard.lastEvent
		}
	}
	return datapath.WireGuardEvent{}
}

func (n *Netns) emitWireGuardEvent(w *wireGuard) {
	e := datapath.WireGuardEvent{PublicKey: w.key}
	for _, p := range w.peers {
		if !p.handshake.IsZero() {
			live := n.now().Sub(p.handshake) < datapath.SessionLife
			e.Handshakes = append(e.Handshakes, datapath.Handshake{PublicKey: p.PublicKey, At: p.handshake, Live: live})
		}
	}
	if e.PublicKey != w.lastEvent.PublicKey || !slices.Equal(e.Handshakes, w.lastEvent.Handshakes) {
		w.lastEvent = e
		n.emitEvent(e)
	}
}

// TickWireGuard starts the WireGuard handshakes that are due, and sends a datapath.WireGuardEvent if a session has
// expired. Call it at intervals of HandshakeRetry.
func (n *Netns) TickWireGuard() {
	n.q.Run(func() {
		n.catchUp()
		for _, l := range n.byIndex {
			if l.wireGuard == nil {
				continue
			}
			for _, p := range l.wireGuard.peers {
				n.keepAlive(l, p)
			}
			n.emitWireGuardEvent(l.wireGuard)
		}
	})
}

func (n *Netns) keepAlive(l *Link, p *wireGuardPeer) {
	if l.up && p.KeepaliveSeconds != 0 && (p.handshake.IsZero() || n.now().Sub(p.handshake) >= rekeyAfter) {
		n.sendSealed(l.wireGuard, p.Endpoint, &packet.Sealed{To: p.PublicKey})
	}
}

// seal simulates the encryption of the packet p, which was routed to the WireGuard link l. It wraps the packet in a
// packet.Sealed, and sends it to the peer whose allowed IPs contain the destination. The packet is dropped if there is
// no such peer, or if the peer has no endpoint.
func (n *Netns) seal(l *Link, p *packet.Packet) {
	peer := l.wireGuard.peerFor(p.Dst)
	if peer == nil || !peer.Endpoint.IsValid() {
		n.drop("link "+l.name, "no WireGuard peer has "+p.Dst.String())
		return
	}
	if n.tracer != nil {
		n.step("link "+l.name, "encrypted for the peer at "+peer.Endpoint.String())
	}
	p.Mark = 0
	n.sendSealed(l.wireGuard, peer.Endpoint, &packet.Sealed{To: peer.PublicKey, Packet: p})
}

// sendSealed sends the WireGuard message s in a UDP packet to the given endpoint. It does nothing if the endpoint is
// invalid. Like Linux, it does not set DF, so the packet may be fragmented.
func (n *Netns) sendSealed(w *wireGuard, to netip.AddrPort, s *packet.Sealed) {
	if !to.IsValid() {
		return
	}
	s.From = w.key
	outer := &packet.Packet{Proto: packet.ProtoUDP, SrcPort: w.port, DstPort: to.Port(), Sealed: s}
	outer.SetIPs(netip.Addr{}, to.Addr())
	outer.Size = outer.Length() + s.Length()
	if s.Packet != nil {
		outer.Trace = s.Packet.Trace
	}
	n.sendDeferred(n.newSKB(outer))
}

// unseal passes an incoming UDP packet to the WireGuard link that listens on the packet's destination port. The link
// processes a handshake message, passes a valid inner packet to IP input, or drops the packet. If no such link is up,
// unseal does nothing and returns false.
func (n *Netns) unseal(outer *packet.Packet) bool {
	i := slices.IndexFunc(n.byIndex, func(l *Link) bool {
		return l.wireGuard != nil && l.up && l.wireGuard.port == outer.DstPort
	})
	if i < 0 {
		return false
	}
	l := n.byIndex[i]
	s := outer.Sealed
	w := l.wireGuard
	where := "link " + l.name
	switch {
	case s == nil:
		n.drop(where, "no packet of WireGuard")
	case s.To != w.key:
		n.drop(where, "it was encrypted for another key")
	case w.peer(s.From) == nil:
		n.drop(where, "the sender's key is that of no WireGuard peer")
	case s.Packet == nil:
		if s.Handshake != packet.Initiation {
			w.peer(s.From).handshake = n.now()
			n.emitWireGuardEvent(w)
		}
		if s.Handshake != packet.Confirmation {
			next := &packet.Sealed{To: s.From, Handshake: s.Handshake + 1}
			n.sendSealed(w, netip.AddrPortFrom(outer.Src, outer.SrcPort), next)
		}
	case w.peerFor(s.Packet.Src) != w.peer(s.From):
		n.drop(where, fmt.Sprintf("the WireGuard peer may not send from %s", s.Packet.Src))
	default:
		n.step(where, "decrypted")
		skb := n.newSKB(s.Packet)
		skb.in = l
		skb.p.Decrypted = true
		n.q.Add(func() { n.input(skb) })
	}
	return true
}
