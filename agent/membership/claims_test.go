package membership

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"towtank/agent/boundary"
)

// Gossip delivers a claim and its release many times, in any order. The agents must stop passing the claim on.
func TestLateClaimStaysReleased(t *testing.T) {
	claim := boundary.Claim{IP: netip.MustParseAddr("192.0.2.1"), Holder: "n1", Term: 7}
	release := claim
	release.Released = true
	for _, order := range [][]boundary.Claim{{claim, release}, {release, claim}} {
		var c Claims
		now := time.Now()
		c.Merge(order, now)
		if news := c.Merge([]boundary.Claim{release, claim}, now); !slices.Equal(news, []boundary.Claim{release}) {
			t.Errorf("after %v it passes on %v, want the release once", order, news)
		}
		if all := c.All(); len(all) > 0 {
			t.Errorf("after %v it has %v", order, all)
		}
		next := boundary.Claim{IP: claim.IP, Holder: "n0", Term: 1}
		c.Own([]boundary.Claim{next}, now)
		if len(c.All()) != 1 || c.All()[0].Term != 8 {
			t.Errorf("the next claim is %v, want term 8", c.All())
		}
	}
}
