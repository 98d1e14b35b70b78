package agent

import (
	"cmp"
	"strings"
	"time"

	"towtank/agent/config"
	"towtank/agent/internal/reads"
	"towtank/datapath"
)

// Encryption is the state of WireGuard on a node.
type Encryption struct {
	// Mode is the setting. It is off while the link only receives, until its last session has expired.
	Mode      string `json:"mode"`
	PublicKey string `json:"publicKey,omitempty"`
	// Published is set if the Node has the public key in its annotation.
	Published bool `json:"published"`
	// Peers are the other Linux nodes, sorted by name.
	Peers []EncryptionPeer `json:"peers,omitempty"`
}

// EncryptionPeer is the state of WireGuard towards another node.
type EncryptionPeer struct {
	Node  string `json:"node"`
	State string `json:"state"`
	// LastHandshake is zero if there has been none with the node's current key.
	LastHandshake time.Time `json:"lastHandshake,omitzero"`
}

// The values of EncryptionPeer.State.
const (
	PeerEncrypted   = "encrypted"
	PeerNoKey       = "no-key"       // the node has published no valid key
	PeerNoHandshake = "no-handshake" // there has been none for three minutes
)

// encryption returns nil if the node has no WireGuard link and is not to have one.
func (l *Loop) encryption() *Encryption {
	v := l.state.View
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
