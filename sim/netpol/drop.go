package netpol

import (
	"fmt"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// Drop describes a connection that the policies on a simulated node have denied, with the addresses that the policies
// saw. The text from its String method appears in packet traces, and in the note that explains why the connection
// failed.
type Drop struct {
	Node      string
	Direction Direction
	From      netip.Addr
	To        netip.AddrPort
	Proto     corev1.Protocol
}

const dropFormat = "policies of %s deny %s %s -> %s"

func (d Drop) String() string {
	return strings.TrimSuffix(fmt.Sprintf(dropFormat, d.Node, d.Direction, d.From, d.To)+"/"+string(d.Proto), "/")
}

// Connection returns the denied connection that d describes. In the result, it fills in the name of the Pod whose
// policies were applied: the client for egress, and the server for ingress. The name stays empty if no Pod on the node
// d.Node has that end's address.
func (s *State) Connection(d Drop) Connection {
	c := Connection{From: End{Addr: d.From}, To: End{Addr: d.To.Addr()}, Proto: d.Proto, Port: d.To.Port()}
	if s == nil {
		return c
	}
	subject := &c.To
	if d.Direction == Egress {
		subject = &c.From
	}
	for _, p := range s.podsAt(*subject) {
		if p.Spec.NodeName == d.Node {
			subject.Pod = keyOf(p)
		}
	}
	if subject.Pod != "" {
		return c
	}
	for key, p := range s.Pods { // fall back to a Pod that has terminated
		for _, ip := range p.Status.PodIPs {
			if p.Spec.NodeName == d.Node && ip.IP == subject.Addr.String() {
				subject.Pod = max(subject.Pod, key)
			}
		}
	}
	return c
}
