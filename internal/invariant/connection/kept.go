package check

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/sim"
	"towtank/sim/packet"
)

// kept checks that old connections leave the cluster with the address that new ones would have (a part of invariant 4).
//
// The kernel translates a connection for its whole life as it began. So when another Egress applies to a Pod, the agent
// has to flush its UDP, SCTP and ICMP connections; TCP keeps its address. Only Pods of the node itself are checked: an
// agent does not know which Pods of other nodes leave through it (docs/plugin/egress.md).
func (c *Checker) kept(n *sim.Node, pods map[netip.Addr]podFamily) []Result {
	var out []Result
	for _, e := range n.Netns().DumpConntrack() {
		f, ok := pods[e.OrigSrc.Addr()]
		if !ok || e.Proto == packet.ProtoTCP || c.externalAt(e.OrigDst.Addr()) == nil {
			continue
		}
		src, err := c.w.PodSource(f.pod)
		if err != nil || src.Node != n {
			continue
		}
		a := c.view(n).LeavesFor(f.pod, e.OrigDst.Addr())
		want := a.IPs
		switch {
		case a.Plain:
			want = append(slices.Clone(want), n.Transport(f.v6))
		case len(want) == 0, !n.Netns().HasAddress(want[0]):
			continue // its packets leave by another node
		}
		c.count++
		if got := e.ReplyDst.Addr(); got != e.OrigSrc.Addr() && !slices.Contains(want, got) {
			out = append(out,
				Result{ID: 4, Node: n.Name(),
					Detail: fmt.Sprintf("a kept connection of Pod %s to %s (protocol %d) leaves with %s; %s",
						f.pod, e.OrigDst, e.Proto, got,
						c.wantSource(leaving{pod: f.pod, src: src, ext: c.externalAt(e.OrigDst.Addr()), v6: f.v6}))})
		}
	}
	return out
}

// podAddresses returns which Pod has which address.
func (c *Checker) podAddresses() map[netip.Addr]podFamily {
	out := map[netip.Addr]podFamily{}
	for _, key := range c.w.RunningPods() {
		src, err := c.w.PodSource(key)
		if err != nil {
			continue
		}
		for _, v6 := range []bool{false, true} {
			if a := src.Addr(v6); a.IsValid() {
				out[a] = podFamily{key, v6}
			}
		}
	}
	return out
}
