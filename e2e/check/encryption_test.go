package check

import (
	"strings"
	"testing"

	"towtank/agent"
)

func TestWhyUnencrypted(t *testing.T) {
	with := func(mode, state string) *agent.Encryption {
		peers := []agent.EncryptionPeer{{Node: "n2", State: agent.PeerEncrypted}, {Node: "n3", State: state}}
		return &agent.Encryption{Mode: mode, Published: true, Peers: peers}
	}
	if why := whyUnencrypted("n1", "required", with("required", agent.PeerEncrypted)); why != "" {
		t.Errorf("a node with all sessions: %s", why)
	}
	for e, want := range map[*agent.Encryption]string{
		nil:                                     "does not run with encryption: required",
		with("preferred", agent.PeerEncrypted):  "does not run with encryption: required",
		{Mode: "required"}:                      "has not published",
		with("required", agent.PeerNoKey):       "n1 has no public key of n3",
		with("required", agent.PeerNoHandshake): "n1 has no handshake with n3",
	} {
		if got := whyUnencrypted("n1", "required", e); !strings.Contains(got, want) {
			t.Errorf("%+v: got %q, want %q in it", e, got, want)
		}
	}
}
