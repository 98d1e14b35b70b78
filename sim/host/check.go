package host

import (
	"errors"
	"fmt"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// Check compares the desired object o with the state of the namespace. It returns an error that describes the
// difference, or nil if they match. If o is a link whose Peer field is set, Check also verifies the container's
// interface, as CNI CHECK requires.
func (n *Netns) Check(o datapath.Object) error {
	if l, ok := o.(host.Link); ok {
		return n.checkLink(l)
	}
	for _, have := range n.Dump() {
		if have.Key() != o.Key() {
			continue
		}
		if have.String() != o.String() {
			return fmt.Errorf("check %s: found %s", o, have)
		}
		return nil
	}
	return fmt.Errorf("check %s: not there", o)
}

func (n *Netns) checkLink(o host.Link) error {
	l := n.links[o.Name]
	if l == nil {
		return fmt.Errorf("check link %s: %w", o.Name, errNoDevice(o.Name))
	}
	have := l.object()
	if o.MAC == (host.MAC{}) {
		have.MAC = host.MAC{}
	}
	if have.String() != o.String() {
		return fmt.Errorf("check link %s: want %s, found %s", o.Name, o, have)
	}
	if o.Peer == "" {
		return nil
	}
	want, err := host.ParsePeer(o.Peer)
	if err != nil {
		return fmt.Errorf("check link %s: %w", o.Name, err)
	}
	ns, err := n.findNetns(want.Netns)
	if err != nil {
		return fmt.Errorf("check link %s: %w", o.Name, err)
	}
	p := ns.links[want.Name]
	if p == nil || p.peer != l {
		return fmt.Errorf("check link %s: %s in %s is not its other side", o.Name, want.Name, want.Netns)
	}
	return p.check(want)
}

// check compares the container's end of a veth with the desired configuration, and returns all differences as one
// joined error. It tests that the link is up, and has the desired MAC address, IP addresses and routes. Unless
// want.TxOffload is set, it also tests that checksum offload is off.
func (l *Link) check(want host.Peer) error {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("check %s in %s: %w", l.name, l.ns.Name(), fmt.Errorf(format, args...)))
	}
	if !l.up {
		bad("down")
	}
	if want.MAC != (host.MAC{}) && packet.MAC(want.MAC) != l.mac {
		bad("MAC: want %s, found %s", want.MAC, l.mac)
	}
	if !want.TxOffload && !l.txOffloadOff {
		bad("transmit checksum offload is on: the userspace datapath of Open vSwitch treats such packets as invalid")
	}
	for _, p := range want.Addresses {
		if !slices.ContainsFunc(l.addrs[famIndex(p.Addr())], func(a *address) bool { return a.Prefix == p }) {
			bad("address %s: not there", p)
		}
	}
	for _, w := range want.AllRoutes() {
		t := l.ns.ip[famIndex(w.Dst.Addr())].table(host.TableMain)
		if !slices.ContainsFunc(t.bucket(w.Dst), func(r *route) bool { return r.link == l && r.Via == w.Via }) {
			bad("route %s via %s: not there", w.Dst, w.Via)
		}
	}
	return errors.Join(errs...)
}
