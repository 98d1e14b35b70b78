package shell

import (
	"net/netip"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// Released agents write and read this text, so it must not change.
func TestStateHasTheReleasedFormat(t *testing.T) {
	const text = `claims:[{"ip":"192.0.2.1","holder":"n1","term":7}] n2 n3=4:Unable n3 unattended:n4 unattended:n5 ` +
		`grace:n5=1m2.5s`
	state := membership.State{
		Claims: []boundary.Claim{{IP: netip.MustParseAddr("192.0.2.1"), Holder: "n1", Term: 7}},
		Silent: []membership.SilentNode{
			{Name: "n2"},
			{Name: "n3", Metadata: "4:Unable"},
			{Name: "n4", IsUnattended: true},
			{Name: "n5", IsUnattended: true, GraceLeft: 62500 * time.Millisecond},
		},
	}
	g := NewWithT(t)
	g.Expect(encodeState(state)).To(Equal(text))
	g.Expect(decodeState(text, klog.Background())).To(Equal(state))
}
