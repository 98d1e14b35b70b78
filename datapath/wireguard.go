package datapath

import "time"

// WireGuardEvent reports the state of the node's WireGuard link. The event is sent at start-up if the link exists, and
// after each change. The zero value means that the link is gone.
type WireGuardEvent struct {
	PublicKey string `json:"publicKey,omitempty"`
	// Handshakes has the peers that have completed a handshake, sorted by key.
	Handshakes []Handshake `json:"handshakes,omitempty"`
}

// Handshake describes the last WireGuard handshake with one peer.
type Handshake struct {
	PublicKey string    `json:"publicKey"`
	At        time.Time `json:"at"`
	// Live is set until the session is SessionLife old. Peers that have each other's key renew it before then.
	Live bool `json:"live"`
}

// SessionLife is how long WireGuard uses the keys of one handshake (REJECT_AFTER_TIME in its protocol).
const SessionLife = 180 * time.Second
