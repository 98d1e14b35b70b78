//go:build linux

package linux

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"towtank/datapath"
)

// Link and address updates come from two subscriptions, so either may arrive first. In each case, link 7 gets an
// address and is removed. In any order, address events must carry the link's name, and each reported address must later
// be reported as removed.
func TestAddressesOfALink(t *testing.T) {
	p := netip.MustParsePrefix("172.18.0.50/24")
	for _, c := range []struct {
		steps string // link:NAME, kernel:NAME (the result of a name lookup), add, del, gone
		want  []string
	}{
		{"link:v kernel:v add del gone", []string{"+v", "+172.18.0.50@v", "-172.18.0.50@v", "-v"}},
		{"kernel:v add link:v del gone", []string{"+172.18.0.50@v", "+v", "-172.18.0.50@v", "-v"}},
		{"kernel:v add link:v gone del", []string{"+172.18.0.50@v", "+v", "-172.18.0.50@v", "-v"}},
		{"link:v gone kernel:none add del", []string{"+v", "-v"}},
		{"kernel:silent add link:v del gone", []string{"+172.18.0.50@v", "+v", "-172.18.0.50@v", "-v"}},
		{"kernel:silent add del link:v gone", []string{"+v", "-v"}},
		// The link is renamed.
		{"link:a kernel:a add link:b gone", []string{
			"+a", "+172.18.0.50@a", "+172.18.0.50@b", "-172.18.0.50@a", "-a", "+b", "-172.18.0.50@b", "-b",
		}},
	} {
		var got []string
		sign := map[bool]string{true: "+", false: "-"}
		kernel := "none"
		w := newLinkTracker(func(int) (string, bool) {
			if kernel == "silent" {
				return "", true
			}
			return kernel, kernel != "none"
		}, func(e datapath.AddressEvent) {
			got = append(got, fmt.Sprintf("%s%s@%s", sign[e.Present], e.Addr, e.Link))
		}, func(e datapath.LinkEvent) { got = append(got, sign[e.Present]+e.Name) })
		last := ""
		for _, step := range fields(c.steps) {
			switch step[0] {
			case "link":
				last = step[1]
				w.onLink(&netlink.LinkAttrs{Index: 7, Name: step[1], Flags: net.FlagUp}, true)
			case "kernel":
				kernel = step[1]
			case "add", "del":
				w.onAddress(7, p, step[0] == "add")
			case "gone":
				w.onLink(&netlink.LinkAttrs{Index: 7, Name: last}, false)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s:\n%q\nwant\n%q", c.steps, got, c.want)
		}
	}
}

// An address with several prefix lengths is reported as removed only when the last of them is removed.
func TestAddressWithTwoPrefixLengths(t *testing.T) {
	var got []datapath.AddressEvent
	w := newLinkTracker(nil, func(e datapath.AddressEvent) { got = append(got, e) }, func(datapath.LinkEvent) {})
	w.onLink(&netlink.LinkAttrs{Index: 7, Name: "v"}, true)
	long := netip.MustParsePrefix("172.18.0.50/32")
	short := netip.MustParsePrefix("172.18.0.50/24")
	w.onAddress(7, long, true)
	w.onAddress(7, short, true)
	posted := len(got)
	w.onAddress(7, short, false)
	if len(got) != posted {
		t.Errorf("told of %v while the address is there", got[posted:])
	}
	w.onAddress(7, long, false)
	if want := (datapath.AddressEvent{Addr: long.Addr(), Link: "v"}); got[len(got)-1] != want {
		t.Errorf("told of %v at last, want %v", got[len(got)-1], want)
	}
}

func fields(steps string) (out [][2]string) {
	for f := range strings.FieldsSeq(steps) {
		name, arg, _ := strings.Cut(f, ":")
		out = append(out, [2]string{name, arg})
	}
	return out
}

// While the subscriptions were broken, one link was removed, one was recreated without one of its addresses, and a
// third did not change. Only the missing link and addresses are reported.
func TestRemovalsDuringResubscribeAreReported(t *testing.T) {
	var got []string
	w := func() *linkTracker {
		return newLinkTracker(nil, func(e datapath.AddressEvent) {
			got = append(got, fmt.Sprintf("%s@%s %t", e.Addr, e.Link, e.Present))
		}, func(e datapath.LinkEvent) { got = append(got, fmt.Sprintf("%s %t", e.Name, e.Present)) })
	}
	p := netip.MustParsePrefix
	before := w()
	now := w()
	for i, name := range []string{"gone", "anew", "same"} {
		before.onLink(&netlink.LinkAttrs{Index: i, Name: name}, true)
	}
	before.onAddress(0, p("172.18.0.50/32"), true)
	before.onAddress(1, p("172.18.0.51/32"), true)
	before.onAddress(1, p("172.18.0.52/32"), true)
	before.onAddress(2, p("172.18.0.53/32"), true)
	now.onLink(&netlink.LinkAttrs{Index: 7, Name: "anew"}, true)
	now.onLink(&netlink.LinkAttrs{Index: 2, Name: "same"}, true)
	now.onAddress(7, p("172.18.0.52/24"), true)
	now.onAddress(2, p("172.18.0.53/32"), true)
	got = nil
	now.postRemovedSince(before)
	if want := []string{"172.18.0.50@gone false", "gone false", "172.18.0.51@anew false"}; !slices.Equal(got, want) {
		t.Errorf("told %q, want %q", got, want)
	}
}

func TestOnlyALinkThatCarriesPacketsIsUp(t *testing.T) {
	for state, want := range map[netlink.LinkOperState]bool{
		netlink.OperUp:             true,
		netlink.OperUnknown:        true,
		netlink.OperDown:           false,
		netlink.OperLowerLayerDown: false,
		netlink.OperDormant:        false,
		netlink.OperNotPresent:     false,
	} {
		var got datapath.LinkEvent
		tracker := newLinkTracker(nil, nil, func(e datapath.LinkEvent) { got = e })
		tracker.onLink(&netlink.LinkAttrs{Index: 7, Name: "vlan20", Flags: net.FlagUp, OperState: state}, true)
		if got.Up != want {
			t.Errorf("state %s: got Up=%t, want %t", state, got.Up, want)
		}
	}
}
