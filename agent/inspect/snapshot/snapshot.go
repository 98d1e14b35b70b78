// Package snapshot defines a point-in-time copy of a real node: its datapath objects, and all inputs other than
// Kubernetes objects that determine its desired state. The agent serves a [Node] as JSON at GET /node. Support bundles
// store that JSON, so keys may be added but never changed.
package snapshot

import (
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/lib/version"
)

// Node is a snapshot of one node. It has the agent's configuration, the state that the agent observed (such as ports,
// links and addresses), and the installed datapath objects.
type Node struct {
	Version  string            `json:"version"` // the agent's version
	Config   config.Config     `json:"config"`
	Features datapath.Features `json:"features"`

	Ports       []datapath.PortEvent    `json:"ports"`
	Links       []datapath.LinkEvent    `json:"links"`
	Addresses   []datapath.AddressEvent `json:"addresses"`
	LocalRoutes []netip.Prefix          `json:"localRoutes,omitempty"`
	Networks    datapath.NetworksEvent  `json:"networks,omitzero"`
	Members     boundary.MembersEvent   `json:"members"`

	// WireGuard has public keys only. It is nil if the node has no WireGuard link.
	WireGuard *datapath.WireGuardEvent `json:"wireGuard,omitempty"`
	// Objects has all flows, groups and meters, whichever program installed them, and the ports and host objects that
	// are marked as Towtank's.
	Objects []Object `json:"objects"`
	// Unreadable describes the flows and groups on the bridge that Towtank cannot decode.
	Unreadable []string `json:"unreadable,omitempty"`
}

// Object is a datapath object, such as a flow, an OVS port or a route, in its canonical text form.
type Object struct {
	Kind datapath.Kind `json:"kind"`
	Text string        `json:"text"`
}

// Of builds a snapshot of a node. The parameter t is the agent's in-memory state, and the parameter objects lists the
// flows, ports and other datapath objects that were read from the node. OVS ports are left out of that list if they are
// not Towtank's, or if they have an IPsec key. The caller must set the fields LocalRoutes, Networks, WireGuard and
// Unreadable.
func Of(t *state.State, objects []datapath.Object) *Node {
	n := &Node{Version: version.Source(), Config: *t.Cfg, Features: t.View.Features(), Members: t.Membership}
	for _, name := range slices.Sorted(maps.Keys(t.Ports.All())) {
		n.Ports = append(n.Ports, t.Ports.Peek(name))
	}
	for _, name := range slices.Sorted(maps.Keys(t.Links.All())) {
		n.Links = append(n.Links, t.Links.Peek(name))
	}
	for _, a := range slices.SortedFunc(maps.Keys(t.Addresses.All()), netip.Addr.Compare) {
		for _, link := range t.Addresses.All()[a] {
			n.Addresses = append(n.Addresses, datapath.AddressEvent{Addr: a, Link: link, Present: true})
		}
	}
	for _, o := range objects {
		// A port's options may contain an IPsec pre-shared key, which must not leak.
		if p, isPort := o.(*ovsdb.Port); !isPort || (p.Ours() && p.Option("psk") == "") {
			n.Objects = append(n.Objects, Object{o.Kind(), o.String()})
		}
	}
	return n
}

// Facts replays the node's saved network state as events, and calls the function handle for each event. The events
// describe the ports, links, addresses, local routes, networks and WireGuard state. The last three are SyncedEvents,
// which mark the lists of ports, links and addresses as complete.
func (n *Node) Facts(handle func(any)) {
	for _, e := range n.Ports {
		handle(e)
	}
	for _, e := range n.Links {
		handle(e)
	}
	for _, e := range n.Addresses {
		handle(e)
	}
	handle(datapath.LocalRoutesEvent{Dsts: n.LocalRoutes})
	handle(n.Networks)
	if n.WireGuard != nil {
		handle(*n.WireGuard)
	}
	for _, kind := range []string{state.Ports, state.Links, state.Addresses} {
		handle(boundary.SyncedEvent{Kind: kind})
	}
}

// Parse converts the canonical text of o back to a datapath.Object.
func (o Object) Parse() (datapath.Object, error) {
	switch o.Kind {
	case datapath.KindFlow:
		return openflow.ParseFlow(o.Text)
	case datapath.KindGroup:
		return openflow.ParseGroup(o.Text)
	case datapath.KindMeter:
		return openflow.ParseMeter(o.Text)
	case datapath.KindPort:
		return ovsdb.ParsePort(o.Text)
	}
	return host.Parse(o.Kind, o.Text)
}

// Print writes the snapshot's datapath objects to w, one per line. The flows and groups that Towtank could not decode
// come last.
func (n *Node) Print(w io.Writer) error {
	for _, o := range n.Objects {
		if _, err := fmt.Fprintf(w, "%-8s %s\n", o.Kind, o.Text); err != nil {
			return err
		}
	}
	for _, text := range n.Unreadable {
		if _, err := fmt.Fprintf(w, "%-8s %s\n", "unknown", text); err != nil {
			return err
		}
	}
	return nil
}
