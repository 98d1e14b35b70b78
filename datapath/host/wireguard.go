package host

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"strconv"

	"towtank/datapath"
)

// CheckPublicKey returns an error unless text is a WireGuard public key as wg(8) prints it. It also rejects the key of
// all zeros. That key belongs to no private key, and Towtank's Linux driver uses it to remove allowed addresses.
func CheckPublicKey(text string) error {
	const keyBytes = 32
	key, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(key) != keyBytes || base64.StdEncoding.EncodeToString(key) != text {
		return fmt.Errorf("public key %q: want %d bytes in base64", text, keyBytes)
	}
	if [keyBytes]byte(key) == [keyBytes]byte{} {
		return fmt.Errorf("public key %q: all bytes are zero", text)
	}
	return nil
}

// WireGuardPeer is a peer of a WireGuard link. Deleting the peer also deletes its allowed addresses.
type WireGuardPeer struct {
	PublicKey string
	Link      string
	// Endpoint is where encrypted packets are sent. The kernel replaces it with the source of the peer's last packet.
	Endpoint netip.AddrPort
	// KeepaliveSeconds, unless 0, makes the kernel start a handshake at once and keep the session alive without
	// traffic.
	KeepaliveSeconds uint16
}

// NewWireGuardPeer validates p and returns it.
func NewWireGuardPeer(p WireGuardPeer) (WireGuardPeer, error) {
	err := CheckPublicKey(p.PublicKey)
	if err == nil {
		err = checkLinkName("dev", p.Link)
	}
	if err == nil && p.Endpoint.IsValid() {
		err = checkAddr("endpoint", p.Endpoint.Addr())
	}
	if err != nil {
		return WireGuardPeer{}, fmt.Errorf("WireGuard peer: %w", err)
	}
	return p, nil
}

// ParseWireGuardPeer parses the format of WireGuardPeer.String.
func ParseWireGuardPeer(text string) (WireGuardPeer, error) {
	var p WireGuardPeer
	for w := newWordReader(text); !w.done(); {
		var err error
		switch s := w.next(); s {
		case "peer":
			p.PublicKey, err = w.value(s)
		case "dev":
			p.Link, err = w.value(s)
		case "endpoint":
			var v string
			if v, err = w.value(s); err == nil {
				p.Endpoint, err = netip.ParseAddrPort(v)
			}
		case "persistent-keepalive":
			var n uint64
			n, err = w.number(s, 16)
			p.KeepaliveSeconds = uint16(n)
		default:
			err = w.unknown(s)
		}
		if err != nil {
			return WireGuardPeer{}, fmt.Errorf("WireGuard peer: %w", err)
		}
	}
	return NewWireGuardPeer(p)
}

// Kind returns datapath.KindWireGuardPeer.
func (WireGuardPeer) Kind() datapath.Kind { return datapath.KindWireGuardPeer }

// Key identifies the peer by its public key and link.
func (p WireGuardPeer) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindWireGuardPeer, Name: p.PublicKey + " dev " + p.Link}
}

// String returns the canonical text, with the option names of wg(8).
func (p WireGuardPeer) String() string {
	s := "peer " + p.PublicKey + " dev " + p.Link
	if p.Endpoint.IsValid() {
		s += " endpoint " + p.Endpoint.String()
	}
	if p.KeepaliveSeconds != 0 {
		s += " persistent-keepalive " + strconv.Itoa(int(p.KeepaliveSeconds))
	}
	return s
}

// AllowedIP assigns a prefix to a peer of a WireGuard link. Packets to the prefix are encrypted for that peer, and
// packets from the prefix are accepted only from that peer.
//
// It is separate from WireGuardPeer because a prefix has one peer at a time. The kernel moves a prefix to another peer
// in one step, and keeps the other prefixes of both peers.
//
// If the peer is missing, applying an AllowedIP creates the peer without an endpoint.
type AllowedIP struct {
	Prefix    netip.Prefix
	Link      string
	PublicKey string
}

// NewAllowedIP validates the given AllowedIP, and returns it with the host bits of Prefix cleared.
func NewAllowedIP(a AllowedIP) (AllowedIP, error) {
	err := checkPrefix("address", a.Prefix)
	if err == nil {
		err = checkLinkName("dev", a.Link)
	}
	if err == nil {
		err = CheckPublicKey(a.PublicKey)
	}
	if err != nil {
		return AllowedIP{}, fmt.Errorf("allowed IP: %w", err)
	}
	a.Prefix = a.Prefix.Masked()
	return a, nil
}

// ParseAllowedIP parses the format of AllowedIP.String.
func ParseAllowedIP(text string) (AllowedIP, error) {
	var a AllowedIP
	w := newWordReader(text)
	var err error
	a.Prefix, err = parsePrefix(w.next())
	for err == nil && !w.done() {
		switch s := w.next(); s {
		case "dev":
			a.Link, err = w.value(s)
		case "peer":
			a.PublicKey, err = w.value(s)
		default:
			err = w.unknown(s)
		}
	}
	if err != nil {
		return AllowedIP{}, fmt.Errorf("allowed IP: %w", err)
	}
	return NewAllowedIP(a)
}

// Kind returns datapath.KindAllowedIP.
func (AllowedIP) Kind() datapath.Kind { return datapath.KindAllowedIP }

// Key identifies the object by its prefix and link.
func (a AllowedIP) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindAllowedIP, Name: a.Prefix.String() + " dev " + a.Link}
}

// String returns "PREFIX dev LINK peer KEY".
func (a AllowedIP) String() string {
	return a.Prefix.String() + " dev " + a.Link + " peer " + a.PublicKey
}
