//go:build linux

package netns

import (
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"
)

// TestLoadUpcalls counts the packets that miss the kernel's flow cache. Each connection has an address that no earlier
// one had, so a cached flow that matches the whole address costs at least one upcall for each.
func TestLoadUpcalls(t *testing.T) {
	bed := newTestbed(t)
	fresh := newAddresses()
	expectFew := func(t *testing.T, l load) {
		upcalls := bed.measure(t, l).upcalls
		t.Logf("%.3f upcalls per connection", upcalls)
		if upcalls >= 0.2 {
			t.Error("want under 0.2")
		}
	}
	t.Run("CacheOfMasks", func(t *testing.T) {
		text, err := bed.cluster.nodes()[0].ovs.Call("dpctl/cache-get-size")
		if err != nil || !strings.Contains(text, "size:4096") {
			t.Errorf("got %q, %v, want size:4096", text, err)
		}
	})
	t.Run("NodePortBesideAffinity", func(t *testing.T) {
		clients := load{from: bed.hosts["ext"], to: always(affinityNodePort), source: fresh}
		if err := clients.run(2000, 0); err != nil {
			t.Fatal(err)
		}
		bed.flushCaches(t)
		clients.to = always(plainNodePort)
		expectFew(t, clients)
	})
	t.Run("DirectServerReturn", func(t *testing.T) {
		bed.useDSR(t)
		expectFew(t, load{from: bed.hosts["ext"], to: always(externalIP + ":80"), source: fresh, seenAs: outside})
	})
	t.Run("PolicyWithLargeNetwork", func(t *testing.T) {
		applyManifest(t, bed.cluster, largeNetworkPolicy)
		pod := bed.hosts["restricted"]
		forbidden := load{from: pod, to: always("172.18.0.101:9000"), timeout: time.Second}
		if err := forbidden.run(1, 0); !os.IsTimeout(err) {
			t.Fatalf("a connection that the policy forbids: %v, want a timeout", err)
		}
		expectFew(t, load{from: pod, to: func() netip.AddrPort { return netip.AddrPortFrom(fresh(), loadPort) }})
	})
}
