package netpol

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/underlay"
)

// Path describes the route of a connection from its client to its endpoint. It holds only the facts that determine
// which addresses the policies see.
type Path struct {
	Client     End    // Client.Pod is set for a Pod without hostNetwork
	ClientNode string // "" for an external client
	Dialled    netip.AddrPort
	Proto      corev1.Protocol
	// Entry is the node that chooses the Service endpoint, or through which an external client enters the cluster. ""
	// means the client's node.
	Entry string
	// KeepsClientIP is set if the client's source address may be preserved although Entry is not the endpoint's node.
	KeepsClientIP bool
	Server        End // invalid if there is no endpoint
	ServerNode    string
	Port          uint16 // of the endpoint
	// NoSNAT is set if a client Pod keeps its address on the way to another node's node port.
	NoSNAT bool
}

// Egress returns the connection that the client's node checks against egress policies. Its destination is normally the
// Service endpoint. If a node other than the client's chooses the endpoint, the destination is the address that the
// client connected to, w.Dialled.
func (w Path) Egress() Connection {
	c := Connection{From: w.Client, To: w.Server, Proto: w.Proto, Port: w.Port}
	if w.Entry != "" && w.Entry != w.ClientNode {
		c.To, c.Port = End{Addr: w.Dialled.Addr()}, w.Dialled.Port()
	}
	return c
}

// Ingress returns the connections that the server's node might check against ingress policies. They differ only in
// their source, and the most likely comes first. There can be several, because traffic from a node may have either the
// node's gateway address or its own address as the source. The map nodes has the cluster's Nodes by name.
func (w Path) Ingress(nodes map[string]*corev1.Node) []Connection {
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
	keepsAddress := w.NoSNAT && client.Pod != ""
	if w.ClientNode != "" && w.ClientNode != entry && !keepsAddress {
		client = End{Addr: transport(nodes[w.ClientNode], v6)}
		if w.Dialled.Addr() == internalIP(nodes[entry], v6) {
			client = End{Addr: internalIP(nodes[w.ClientNode], v6)}
		}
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
		if w.KeepsClientIP {
			from(client)
		}
		from(End{Addr: Gateway(nodes[entry], v6)})
		from(End{Addr: transport(nodes[entry], v6)})
	}
	return out
}

// Denials explains why policies may deny the connection that takes the path w. It returns nil if the connection is
// certainly allowed. It checks egress, then ingress for each source address that the server might see, and returns the
// first denial.
func (s *State) Denials(w Path) *Reason {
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

// Blocks explains why policies may deny the connection that takes the path w, or returns nil if it finds no denial. The
// explanation names the policies but not the connection, so it also fits other connections that the same rules deny.
// Blocks checks egress first, and then ingress for the most likely source address only.
func (s *State) Blocks(w Path) *Block {
	if b := s.Block(Egress, w.Egress()); b != nil {
		return b
	}
	if all := w.Ingress(s.Nodes); len(all) > 0 {
		return s.Block(Ingress, all[0])
	}
	return nil
}

// Forbids explains why policies certainly deny the connection that takes the path w. It returns nil if there is any
// chance that they allow it.
func (s *State) Forbids(w Path) *Reason {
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

// To returns a copy of the path w whose server is the given endpoint. It looks up the endpoint's Pod and node in s,
// which must have been created by netpol.Read.
func (s *State) To(w Path, endpoint netip.AddrPort) Path {
	w.Server = s.EndAt(endpoint.Addr())
	w.Port = endpoint.Port()
	w.ServerNode = ""
	if w.Server.Pod != "" {
		w.ServerNode = s.Pods[w.Server.Pod].Spec.NodeName
	}
	return w
}

// Gateway returns the gateway address of the node n, which is the first host address of its Pod CIDR in the given IP
// family. The result is invalid if there is no such CIDR.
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
	if n == nil {
		return netip.Addr{}
	}
	return underlay.FirstInternalIP(underlay.Addresses(n), v6)
}

// internalIP returns the first InternalIP of n in the given IP family, or the zero Addr if there is none.
func internalIP(n *corev1.Node, v6 bool) netip.Addr {
	if n == nil {
		return netip.Addr{}
	}
	return underlay.FirstInternalIP(n.Status.Addresses, v6)
}
