package check

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	"towtank/sim"
	"towtank/sim/host"
	"towtank/sim/kubelet"
)

// secondary is a secondary interface of a Pod.
type secondary = kubelet.Sandbox[*host.Netns]

// secondaryAt returns the secondary interface that has an address, or nil.
func (c *Checker) secondaryAt(a netip.Addr) *secondary {
	for _, s := range c.w.SecondaryInterfaces() {
		if slices.Contains(s.Addresses(), a) {
			return s
		}
	}
	return nil
}

// segment is equal for interfaces that reach each other.
type segment struct {
	VLAN   int
	Uplink string
	node   string // without an uplink, a segment ends at its node
}

func segmentOf(s *secondary) (seg segment) {
	_ = json.Unmarshal([]byte(s.Conf), &seg) // the plugin has accepted it
	if seg.Uplink == "" {
		seg.node = s.Node
	}
	return seg
}

// probedSecondary judges a probe from one secondary interface to another (invariant 7): it is answered if they are on
// the same segment, and does not arrive if they are not.
func (c *Checker) probedSecondary(to *secondary, f sim.Flow, r sim.Result, quiet map[string]bool) *Result {
	from := c.secondaryAt(f.From.AddrTo(f.To))
	if from == nil || from.Net == to.Net || !quiet[to.Node] ||
		!to.Net.Listens(netip.AddrPortFrom(f.To, f.Port), f.Proto) {
		return nil
	}
	c.count++
	want, ok := "drop", !r.Arrived
	if segmentOf(from) == segmentOf(to) {
		r = c.again(f, r, firstPackets)
		want, ok = "ok backend="+to.Pod, r.Verdict == sim.OK && r.Backend == to.Pod
	}
	if ok {
		return nil
	}
	return &Result{
		ID: 7, Node: to.Node, Want: "expect " + want,
		Detail: fmt.Sprintf("%s of %s -> %s of %s, %s: got %s (%s); want %s", from.Ifname, from.Pod, to.Ifname, to.Pod,
			f.To, r.Verdict, r.Note, want),
	}
}
