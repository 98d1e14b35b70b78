package sim

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/sim/fabric"
	"towtank/sim/host"
	"towtank/sim/underlay"
)

// This file builds the networks that are not VLANs, and connects the nodes' second cards to them. See underlay.Network.

// AddSeparateNetwork adds the network nw on a link of its own. It ignores nw.Router, and assigns that address itself.
func (w *World) AddSeparateNetwork(nw underlay.Network) error {
	if w.nets[nw.Name] != nil {
		return fmt.Errorf("network %s exists", nw.Name)
	}
	nw.Router = addressOf(250, len(w.nets)+1, nw.CIDR.Addr().Is6())
	router, err := w.newRouter(nw)
	if err != nil {
		return fmt.Errorf("network %s: %w", nw.Name, err)
	}
	w.nets[nw.Name] = &network{name: nw.Name, cidr: nw.CIDR, router: nw.Router, ns: router}
	w.separateNets = append(w.separateNets, nw)
	for _, n := range w.nodeOrder {
		if slices.Contains(nw.Nodes, n.name) {
			err = errors.Join(err, n.joinNetwork(nw))
		}
	}
	w.routeToNetwork(w.nets[nw.Name])
	return err
}

// SeparateNetworks returns the networks from AddSeparateNetwork.
func (w *World) SeparateNetworks() underlay.Networks { return w.separateNets }

// newRouter creates the router between the nodes' subnet and the network nw.
func (w *World) newRouter(nw underlay.Network) (*host.Netns, error) {
	ns := host.New(host.Config{Name: nw.Name, Now: w.queue.Now, Queue: w.packets})
	if err := w.fabric.Attach(nw.Name, 0, ns, fabric.NativeLink); err != nil {
		return nil, err
	}
	port := underlay.CardPort(nw.Name)
	return ns, errors.Join(
		w.fabric.Attach(port, 0, ns, Spare),
		w.fabric.SetSegment(port, nw.Segment()),
		ns.AddAddress(fabric.NativeLink, netip.PrefixFrom(nw.Router, w.prefixLen(nw.Router))),
		ns.AddAddress(Spare, netip.PrefixFrom(nw.Gateway(), nw.CIDR.Bits())),
		ns.SetSysctl("net.ipv4.ip_forward", "1"),
		ns.SetSysctl("net.ipv6.conf.all.forwarding", "1"),
	)
}

// joinNetwork connects the node's second card to the newest network, nw. A node that is off does so when it boots.
func (n *Node) joinNetwork(nw underlay.Network) error {
	if !n.up {
		return nil
	}
	for _, command := range n.world.separateNets.ObsoleteRoutes(n.name) {
		_, _ = n.ns.Exec(command) // the scenario may have deleted the route already
	}
	return n.configureCard(nw)
}

// configureCard plugs the node's second card into the link of nw, and gives it its address and routes.
func (n *Node) configureCard(nw underlay.Network) error {
	commands, err := nw.CardCommands(n.index)
	err = errors.Join(err, n.world.fabric.SetSegment(underlay.CardPort(n.name), nw.Segment()))
	for _, command := range commands {
		if _, failure := n.ns.Exec(command); failure != nil {
			return fmt.Errorf("node %s: %s: %w", n.name, command, failure)
		}
	}
	return err
}

// powerCard updates the node's second card, if it is in a network, after the node was powered on or off.
func (n *Node) powerCard() (err error) {
	for _, nw := range n.world.separateNets {
		if !slices.Contains(nw.Nodes, n.name) {
			continue
		}
		err = errors.Join(err, n.world.fabric.SetDown(underlay.CardPort(n.name), !n.up))
		if n.up {
			err = errors.Join(err, n.configureCard(nw))
		}
	}
	return err
}

// machineAt returns the name of the machine on a port of the fabric. A second card that is in no network carries only
// the frames of Pods, and so keeps the name of its port.
func (w *World) machineAt(port string) string {
	if machine, _, isCard := strings.Cut(port, "/"); isCard && w.separateNets.HasCard(machine) {
		return machine
	}
	return port
}

// portsBetween returns the pairs of switch ports between which frames pass on the way from machine a to machine b. For
// a router, it returns the pairs on both links.
func (w *World) portsBetween(a, b string) [][2]string {
	if w.nodes[b] != nil {
		a, b = b, a
	}
	if _, isRouter := w.separateNets.Named(b); isRouter {
		if w.externals[a] != nil {
			return [][2]string{{a, b}, {a, underlay.CardPort(b)}}
		}
		return [][2]string{{a, b}, {underlay.CardPort(a), underlay.CardPort(b)}}
	}
	x := w.externals[b]
	if x == nil || w.nodes[a] == nil {
		return [][2]string{{a, b}}
	}
	target, isSeparate := w.separateNets.Named(x.net)
	if !isSeparate {
		return [][2]string{{a, b}}
	}
	lastHop := [2]string{underlay.CardPort(target.Name), b}
	own, _ := w.separateNets.Of(a, target.Router.Is6())
	switch {
	case slices.Contains(target.Nodes, a):
		return [][2]string{{underlay.CardPort(a), b}}
	case own.DefaultRoute == underlay.SecondCard:
		return [][2]string{{underlay.CardPort(a), underlay.CardPort(own.Name)}, {own.Name, target.Name}, lastHop}
	case own.DefaultRoute == underlay.FirstCard:
		return [][2]string{{a, own.Name}, {own.Name, target.Name}, lastHop}
	}
	return [][2]string{{a, target.Name}, lastHop}
}
