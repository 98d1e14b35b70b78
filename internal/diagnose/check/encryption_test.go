package check

import (
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1"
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

func TestCompareClusterCIDRs(t *testing.T) {
	var pool v1beta1.IPPool
	pool.Spec.IPRanges = []v1beta1.IPRange{{CIDR: "10.50.0.0/24"}, {Start: "10.60.0.1", End: "10.60.1.9"}}
	var node corev1.Node
	node.Status.Addresses = []corev1.NodeAddress{{Address: "n1"}, {Address: "10.70.0.1"}}
	for list, want := range map[string]string{
		"10.50.0.0/24 10.60.0.0/23": "",
		"10.50.0.0/25 10.60.0.0/23": "lacks a range of IPPool",
		"10.50.0.0/24 10.60.0.0/24": "lacks a range of IPPool",
		"10.0.0.0/8":                "contains 10.70.0.1",
	} {
		var cidrs []netip.Prefix
		for text := range strings.FieldsSeq(list) {
			cidrs = append(cidrs, netip.MustParsePrefix(text))
		}
		got := compareClusterCIDRs(cidrs, []v1beta1.IPPool{pool}, []corev1.Node{node})
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", list, got, want)
		}
	}
}
