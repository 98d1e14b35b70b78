// Package snapshot is a real node at one moment, as its agent reads it: what is on it, and all besides the Kubernetes
// objects that decides what should be. Its JSON is the answer to GET /node, and is stored in bundles: keys are only
// added.
package snapshot

import (
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/internal/ground/version"
)

// Node is one snapshot.
type Node struct {
	Version  string            `json:"version"` // of the agent
	Config   config.Config     `json:"config"`
	Features datapath.Features `json:"features"`

	Ports       []datapath.PortEvent    `json:"ports"`
	Links       []datapath.LinkEvent    `json:"links"`
	Addresses   []datapath.AddressEvent `json:"addresses"`
	LocalRoutes []netip.Prefix          `json:"localRoutes,omitempty"`
	Members     boundary.MembersEvent   `json:"members"`

	// WireGuard has public keys only. It is nil if the node has no WireGuard link.
	WireGuard *datapath.WireGuardEvent `json:"wireGuard,omitempty"`
	// Objects are all flows, groups and meters, whoever made them, and the ports and the host's objects that carry
	// Towtank's mark.
	Objects []Object `json:"objects"`
	// Unreadable says what else the bridge has: flows and groups with parts that Towtank does not know.
	Unreadable []string `json:"unreadable,omitempty"`
}

// Object is an object by its canonical text.
type Object struct {
	Kind datapath.Kind `json:"kind"`
	Text string        `json:"text"`
}

// Of returns the snapshot of a node with these objects, whose agent has these tables.
func Of(t *tables.Tables, objects []datapath.Object) *Node {
	n := &Node{Version: version.Source(), Config: *t.Cfg, Features: t.Features, Members: t.Members()}
	for _, name := range slices.Sorted(maps.Keys(t.Ports)) {
		n.Ports = append(n.Ports, t.Ports[name])
	}
	for _, name := range slices.Sorted(maps.Keys(t.Links)) {
		n.Links = append(n.Links, t.Links[name])
	}
	for _, a := range slices.SortedFunc(maps.Keys(t.Addresses), netip.Addr.Compare) {
		for _, link := range t.Addresses[a] {
			n.Addresses = append(n.Addresses, datapath.AddressEvent{Addr: a, Link: link, Present: true})
		}
	}
	for _, o := range objects {
		// The options of a port may have a key of IPsec.
		if p, isPort := o.(*ovsdb.Port); !isPort || (p.Ours() && p.Option("psk") == "") {
			n.Objects = append(n.Objects, Object{o.Kind(), o.String()})
		}
	}
	return n
}

// Facts tells an agent what it would observe on the node.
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
	if n.WireGuard != nil {
		handle(*n.WireGuard)
	}
	for _, kind := range []string{tables.FactPorts, tables.FactLinks, tables.FactAddresses} {
		handle(boundary.SyncedEvent{Kind: kind})
	}
}

// Parse returns the object of the text.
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

// Print writes the objects for people, one a line.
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
