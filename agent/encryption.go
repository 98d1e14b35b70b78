package agent

import (
	"cmp"
	"strings"
	"time"

	"towtank/agent/config"
	"towtank/agent/reads"
	"towtank/datapath"
)

// Encryption is the state of WireGuard on a node.
type Encryption struct {
	// Mode is the value of the setting encryption. After encryption is turned off, Mode is "off" but the link remains
	// and receives packets until its last session has expired.
	Mode      string `json:"mode"`
	PublicKey string `json:"publicKey,omitempty"`
	// Published is set if the Node's annotation contains PublicKey.
	Published bool `json:"published"`
	// Peers are the other Linux nodes, sorted by name.
	Peers []EncryptionPeer `json:"peers,omitempty"`
}

// EncryptionPeer is the state of the WireGuard session with another node.
type EncryptionPeer struct {
	Node  string `json:"node"`
	State string `json:"state"`
	// LastHandshake is zero if there has been no handshake with the peer's current key.
	LastHandshake time.Time `json:"lastHandshake,omitzero"`
}

// The values of EncryptionPeer.State.
const (
	PeerEncrypted   = "encrypted"
	PeerNoKey       = "no-key"       // the node has published no valid key
	PeerNoHandshake = "no-handshake" // there has been no handshake for three minutes
)

// encryption returns the node's WireGuard state for Status, or nil if encryption is off and the node has no WireGuard
// link.
func (l *Loop) encryption() *Encryption {
	v := l.env.View
	if !v.Cfg.Encrypts() && v.PublicKey() == "" {
		return nil
	}
	e := &Encryption{Mode: cmp.Or(v.Cfg.Encryption, config.EncryptionOff), PublicKey: v.PublicKey()}
	e.Published = e.PublicKey != "" && e.PublicKey == v.PublishedKey(v.Cfg.NodeName)
	handshakes := map[string]datapath.Handshake{}
	for _, h := range v.WireGuardFacts().Handshakes {
		handshakes[h.PublicKey] = h
	}
	for _, name := range reads.Keys(v.Nodes.Keyed, strings.Compare) {
		if name == v.Cfg.NodeName || v.NodeTraits.Get(name).Windows() {
			continue
		}
		key := v.PublishedKey(name)
		p := EncryptionPeer{Node: name, State: PeerNoHandshake, LastHandshake: handshakes[key].At}
		if key == "" {
			p.State = PeerNoKey
		} else if handshakes[key].Live {
			p.State = PeerEncrypted
		}
		e.Peers = append(e.Peers, p)
	}
	return e
}
