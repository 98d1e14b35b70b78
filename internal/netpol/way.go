package netpol

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"
)

// Way is how a connection comes to its endpoint, as far as that decides what policies see of it.
type Way struct {
	Client     End    // with its Pod, if it is one with a network of its own
	ClientNode string // "" for a client outside
	Dialled    netip.AddrPort
	Proto      corev1.Protocol
	// Entry is the node that picks the endpoint, or by which a client outside comes in; "" for the client's own.
	Entry string
	// Kept is set if a client that comes in by another node than the endpoint's may keep its address.
	Kept       bool
	Server     End // invalid if there is no endpoint
	ServerNode string
	Port       uint16 // of the endpoint
}

// Egress returns the connection that the client's node judges. Another node's pick is not known there.
func (w Way) Egress() Connection {
	c := Connection{From: w.Client, To: w.Server, Proto: w.Proto, Port: w.Port}
	if w.Entry != "" && w.Entry != w.ClientNode {
		c.To, c.Port = End{Addr: w.Dialled.Addr()}, w.Dialled.Port()
	}
	return c
}

// Ingress returns the connections of which the server's node judges one, the likeliest first. A node comes with the
// address of its gateway, or without a tunnel with its own.
func (w Way) Ingress(nodes map[string]*corev1.Node) []Connection {
	v6 := w.Server.Addr.Is6()
	entry := w.Entry
	if entry == "" {
		entry = w.ClientNode
	}
	var out []Connection
	from := func(e End) {
		if e.Addr.IsValid() {
			out = append(out, Connection{From: e, To: w.Server, Proto: w.Proto, Port: w.Port})
		}
	}
	client := w.Client
	if w.ClientNode != "" && w.ClientNode != entry {
		client = End{Addr: transport(nodes[w.ClientNode], v6)}
	}
	switch inside := w.ClientNode == entry; {
	case inside && client.Pod != "":
		from(client)
	case inside && entry == w.ServerNode:
		return []Connection{{From: client, To: w.Server, Proto: w.Proto, Port: w.Port, FromNode: true}}
	case inside:
		from(End{Addr: Gateway(nodes[entry], v6)})
		from(client)
	case entry == w.ServerNode, entry == "":
		from(client)
	default:
		if w.Kept {
			from(client)
		}
		from(End{Addr: Gateway(nodes[entry], v6)})
		from(End{Addr: transport(nodes[entry], v6)})
	}
	return out
}

// Denials returns why policies may deny a connection: the first direction that may, nil if none does.
func (s *State) Denials(w Way) *Reason {
	if s == nil {
		return nil
	}
	if c := w.Egress(); c.To.Addr.IsValid() {
		if r := s.Denial(Egress, c); r != nil {
			return r
		}
	}
	for _, c := range w.Ingress(s.Nodes) {
		if r := s.Denial(Ingress, c); r != nil {
			return r
		}
	}
	return nil
}

// Blocks is Denials in general terms, for the likeliest source.
func (s *State) Blocks(w Way) *Block {
	if b := s.Block(Egress, w.Egress()); b != nil {
		return b
	}
	if all := w.Ingress(s.Nodes); len(all) > 0 {
		return s.Block(Ingress, all[0])
	}
	return nil
}

// Forbids returns why policies deny a connection in any case, nil if they may let it pass.
func (s *State) Forbids(w Way) *Reason {
	if s == nil {
		return nil
	}
	if c := w.Egress(); c.To.Addr.IsValid() && !s.Judge(Egress, c).Allow {
		return s.Denial(Egress, c)
	}
	all := w.Ingress(s.Nodes)
	for _, c := range all {
		if s.Judge(Ingress, c).Allow {
			return nil
		}
	}
	if len(all) == 0 {
		return nil
	}
	return s.Denial(Ingress, all[0])
}

// To returns the way with an endpoint, whose Pod is found in the API's State.
func (s *State) To(w Way, endpoint netip.AddrPort) Way {
	w.Server, w.Port, w.ServerNode = s.EndAt(endpoint.Addr()), endpoint.Port(), ""
	if w.Server.Pod != "" {
		w.ServerNode = s.Pods[w.Server.Pod].Spec.NodeName
	}
	return w
}

// Gateway returns the address that a node has in its own Pod network of a family.
func Gateway(n *corev1.Node, v6 bool) netip.Addr {
	if n != nil {
		for _, text := range n.Spec.PodCIDRs {
			if p, err := netip.ParsePrefix(text); err == nil && p.Addr().Is6() == v6 {
				return p.Masked().Addr().Next()
			}
		}
	}
	return netip.Addr{}
}

func transport(n *corev1.Node, v6 bool) netip.Addr {
	if n != nil {
		for _, a := range n.Status.Addresses {
			if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP && ip.Is6() == v6 {
				return ip
			}
		}
	}
	return netip.Addr{}
}
