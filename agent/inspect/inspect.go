// Package inspect describes the flows, routes and rules of a running agent, grouped by unit or by Service. Command-line
// tools and tests on real nodes use it. Start with [Units] and [Question].
package inspect

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent"
	"towtank/agent/services"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Unit describes one unit of the agent's work, such as a Pod sandbox or a Service port. It lists the flows, routes and
// other objects that the unit wants, and whether each is installed. The field About names the Kubernetes objects that
// own the unit.
type Unit struct {
	Name    string   `json:"name"`
	About   []string `json:"about,omitempty"`
	Objects []Object `json:"objects"`
	// Waiting lists the keys of objects that are not installed because a unit with higher precedence wants a different
	// object with the same key.
	Waiting []string `json:"waiting,omitempty"`
}

// Object describes one flow, route or other object that the agent wants on the node. Text is its canonical text form.
type Object struct {
	Kind datapath.Kind `json:"kind"`
	Text string        `json:"text"`
	// Known is set if the object is installed on the node.
	Known bool `json:"known"`
}

// Units describes all units of the agent's work, such as Pod sandboxes and Service ports, each with the objects that it
// wants on the node.
func Units(loop *agent.Loop) []Unit {
	var out []Unit
	st := loop.Env().Store
	for _, name := range st.Units() {
		wanted := st.Objects(name)
		u := Unit{Name: name, About: loop.About(name), Objects: describeObjects(st, wanted)}
		for _, k := range st.Waiting(name) {
			shared := func(o datapath.Object) bool { return o.Key() == k && equalExceptCookie(st.Wanted(k), o) }
			if !slices.ContainsFunc(wanted, shared) {
				u.Waiting = append(u.Waiting, k.String())
			}
		}
		out = append(out, u)
	}
	return out
}

func describeObjects(st *datapath.Store, list []datapath.Object) []Object {
	out := make([]Object, 0, len(list))
	for _, o := range list {
		known := st.Known(o.Key())
		installed := datapath.Equal(known, o) ||
			(datapath.Equal(known, st.Wanted(o.Key())) && equalExceptCookie(known, o))
		out = append(out, Object{Kind: o.Kind(), Text: o.String(), Known: installed})
	}
	return out
}

// equalExceptCookie reports whether both objects are OpenFlow flows that differ at most in their cookies. Units that
// share a flow each render it with their own cookie, and the switch has the version of one of these units.
func equalExceptCookie(a, b datapath.Object) bool {
	f, isFlow := a.(*openflow.Flow)
	g, isFlowToo := b.(*openflow.Flow)
	return isFlow && isFlowToo && f.Key() == g.Key() && f.IdleTimeout() == g.IdleTimeout() &&
		f.HardTimeout() == g.HardTimeout() && openflow.ActionsText(f.Actions()) == openflow.ActionsText(g.Actions())
}

// Print writes the unit and its objects to w as readable text, under the given title. If title is empty, the heading is
// u.Name followed by the entries of u.About.
func (u *Unit) Print(w io.Writer, title string) {
	fmt.Fprintln(w, cmp.Or(title, strings.Join(append([]string{u.Name}, u.About...), " ")))
	printObjects(w, u.Objects)
	for _, k := range u.Waiting {
		fmt.Fprintf(w, "  waiting %s\n", k)
	}
}

func printObjects(w io.Writer, list []Object) {
	for _, o := range list {
		state := "pending"
		if o.Known {
			state = "on node"
		}
		fmt.Fprintf(w, "  %-7s %-8s %s\n", state, o.Kind, o.Text)
	}
}

// Service describes how an agent handles a Service: its endpoints, and its objects on the node.
type Service struct {
	Name string `json:"name"` // namespace/name, or "" if no Service has the queried address and port
	Port string `json:"port"` // the name of the queried port
	// Endpoints lists the endpoints of the queried port, or of all ports, and whether the client can be sent to each.
	Endpoints []services.Choice `json:"endpoints"`
	// Affinity is the timeout of session affinity in seconds, or 0 if each connection is balanced independently.
	Affinity int32 `json:"affinitySeconds,omitempty"`
	// Objects are the Service's flows, groups and host objects.
	Objects []Object `json:"objects"`
}

// Question is a query for a Service, either by name or by one of its addresses and ports.
type Question struct {
	name  string // namespace/name
	dst   netip.AddrPort
	proto corev1.Protocol
}

// ParseQuestion parses a query of the form NAMESPACE/NAME or ADDRESS:PORT/PROTOCOL. The protocol defaults to TCP.
func ParseQuestion(text string) (Question, error) {
	a, b, ok := strings.Cut(text, "/")
	dst, err := netip.ParseAddrPort(a)
	if err != nil {
		if !ok || a == "" || b == "" || strings.ContainsAny(text, ": ") {
			return Question{}, fmt.Errorf(
				"service: found %q, allowed: NAMESPACE/NAME, or ADDRESS:PORT/PROTOCOL such as 10.96.0.2:80/tcp", text)
		}
		return Question{name: text}, nil
	}
	q := Question{dst: dst, proto: corev1.Protocol(strings.ToUpper(b))}
	switch q.proto {
	case "":
		q.proto = corev1.ProtocolTCP
	case corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP:
	default:
		return q, fmt.Errorf("service: found the protocol %q, allowed: tcp, udp, sctp", b)
	}
	return q, nil
}

// Ask looks up the queried Service in the agent's loop. The result shows to which endpoints the agent can send
// connections that come from the given client address. If that address is the zero Addr, the client is taken to be a
// Pod on this node.
func (q Question) Ask(loop *agent.Loop, client netip.Addr) Service {
	env := loop.Env()
	out := Service{Name: q.name, Objects: []Object{}}
	if q.dst.IsValid() {
		port, ok := services.At(env.State, q.dst, q.proto)
		if !ok {
			return out
		}
		out.Name, out.Port = port.Service, port.Name
	}
	out.Endpoints = services.Choices(env.State, services.Port{Service: out.Name, Name: out.Port}, q.dst.IsValid(),
		client)
	out.Affinity = services.Affinity(env.State, out.Name)
	out.Objects = describeObjects(env.Store, services.Objects(env.Store, out.Name))
	return out
}

// Print writes s to w as readable text.
func (s *Service) Print(w io.Writer) {
	title := "Service " + s.Name
	if s.Port != "" {
		title += ", port " + s.Port
	}
	fmt.Fprintln(w, title)
	for _, e := range s.Endpoints {
		mark := "✓"
		why := ""
		if !e.Picked {
			mark = "-"
			why = "  " + e.Why
		}
		fmt.Fprintf(w, "  %s %s %s on %s%s\n", mark, strings.TrimSpace(e.Port+" "+string(e.Protocol)), e.Address,
			cmp.Or(e.Node, "no node"), why)
	}
	if s.Affinity > 0 {
		fmt.Fprintf(w, "  a client keeps its endpoint for %s\n", time.Duration(s.Affinity)*time.Second)
	}
	printObjects(w, s.Objects)
}
