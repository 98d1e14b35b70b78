package unit

import (
	"net/netip"
	"testing"

	"towtank/agent/boundary"
	"towtank/datapath/openflow"
)

// Names and cookies must not change: names appear in statuses and reports, and released agents have installed the
// cookies.
func TestNamesAndCookies(t *testing.T) {
	port := Port{"default/web", "dns", true}
	ip := netip.MustParseAddr("fd00::50")
	a := boundary.Attachment{ContainerID: "c/1", Ifname: "eth0"}
	if name := ServicePort.Of(port); name != "svcport/default/web:dns/v6" || ServicePort.Key(name) != port {
		t.Errorf("%v is %s, and then %v", port, name, ServicePort.Key(name))
	}
	if name := EgressIP.Of(ip); name != "egressip/fd00::50" || EgressIP.Key(name) != ip {
		t.Errorf("%v is %s, and then %v", ip, name, EgressIP.Key(name))
	}
	if name := Sandbox.Of(a); name != "sandbox/c/1/eth0" || Sandbox.Key(name) != a {
		t.Errorf("%v is %s, and then %v", a, name, Sandbox.Key(name))
	}
	for name, want := range map[string]uint64{
		Host.Of(Only): 0x177f8cc7eaf4d6f, "sandbox/server/eth0": 0x20462b21592fc42, "svchealth/a/b": 0, "x/y": 0,
	} {
		if got := CookieOf(name); got != want {
			t.Errorf("%s has the cookie %#x, want %#x", name, got, want)
		}
	}
}

// A released agent deletes the flows that no unit of its own wants if their cookie begins with 1 to 7.
func TestFurtherCookiesAreOursForReleasedAgents(t *testing.T) {
	seen := map[uint64]bool{CookieOf(Host.Of(Only)) >> 48: true}
	for kind := uint64(CookiePodEgress + 1); kind <= LastCookie; kind++ {
		c := Cookie(kind, "a/b")
		if c>>56 != 1 || !openflow.OurCookie(c) || seen[c>>48] {
			t.Errorf("kind %d has the cookie %#x", kind, c)
		}
		seen[c>>48] = true
	}
}
