package pools

import (
	"net/netip"
	"testing"

	"towtank/agent/apis/crd/v1beta1"
)

func TestReleasesOfDeletedPoolsAreLimited(t *testing.T) {
	oldest := netip.MustParseAddr("198.18.0.0")
	c := &Controller{
		pools: map[string]*v1beta1.ExternalIPPool{"lasting": {}},
		used:  map[netip.Addr]addressUser{oldest: {pool: "lasting"}},
	}
	ip := oldest
	for range maxReleasedOfDeleted + 10 {
		ip = ip.Next()
		c.used[ip] = addressUser{pool: "deleted-" + ip.String()}
	}
	c.noteReleases(nil)
	if n := len(c.released); n != 1+maxReleasedOfDeleted || c.released[0].ip != oldest || c.released[n-1].ip != ip {
		t.Errorf("%d addresses are remembered, from %s to %s", n, c.released[0].ip, c.released[n-1].ip)
	}
}
