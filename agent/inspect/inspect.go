// Package inspect says what an agent has on its node, by Kubernetes object: for people, and for tests on real nodes.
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

// Unit is what a unit wants, with what is known of it.
type Unit struct {
	Name    string   `json:"name"`
	About   []string `json:"about,omitempty"`
	Objects []Object `json:"objects"`
	// Waiting are the keys that an older unit has.
	Waiting []string `json:"waiting,omitempty"`
}

// Object is one object that a unit wants.
type Object struct {
	Kind datapath.Kind `json:"kind"`
	Text string        `json:"text"`
	// Known: it is on the node as it is wanted.
	Known bool `json:"known"`
}

// Units returns all units of an agent.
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
		installed := datapath.Equal(known, o) || (datapath.Equal(known, st.Wanted(o.Key())) && equalExceptCookie(known, o))
		out = append(out, Object{Kind: o.Kind(), Text: o.String(), Known: installed})
	}
	return out
}

// equalExceptCookie reports whether two objects are flows that differ at most in their cookies. Units that share a flow each
// render it with their own cookie, and the switch has that of the first.
func equalExceptCookie(a, b datapath.Object) bool {
	f, isFlow := a.(*openflow.Flow)
	g, isFlowToo := b.(*openflow.Flow)
	return isFlow && isFlowToo && f.Key() == g.Key() && f.IdleTimeout() == g.IdleTimeout() &&
		f.HardTimeout() == g.HardTimeout() && openflow.ActionsText(f.Actions()) == openflow.ActionsText(g.Actions())
}

// Print writes a unit for people. Its title is its name and what it is about, unless another is given.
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

// Service is what an agent has on its node for a Service.
type Service struct {
	Name string `json:"name"` // namespace/name; "" if nobody has the address and port that was asked for
	Port string `json:"port"` // name of the port that was asked for
	// Endpoints are those of the port, or of all, and whether the client that was asked for gets them.
	Endpoints []services.Choice `json:"endpoints"`
	// Affinity is for how many seconds a client keeps the endpoint that it got first; 0: it gets one for each
	// connection.
	Affinity int32 `json:"affinitySeconds,omitempty"`
	// Objects are its flows, groups, and what there is on the host.
	Objects []Object `json:"objects"`
}

// Question asks for a Service by its name, or by an address and port of it.
type Question struct {
	name  string // namespace/name
	dst   netip.AddrPort
	proto corev1.Protocol
}

// ParseQuestion reads NAMESPACE/NAME, or ADDRESS:PORT/PROTOCOL.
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

// Ask returns the Service that is asked for, and where a client goes: without one a Pod of this node.
func (q Question) Ask(loop *agent.Loop, client netip.Addr) Service {
	env := loop.Env()
	out := Service{Name: q.name, Objects: []Object{}}
	if q.dst.IsValid() {
		port, ok := services.At(env.Tables, q.dst, q.proto)
		if !ok {
			return out
		}
		out.Name, out.Port = port.Service, port.Name
	}
	out.Endpoints = services.Choices(env.Tables, services.Port{Service: out.Name, Name: out.Port}, q.dst.IsValid(),
		client)
	out.Affinity = services.Affinity(env.Tables, out.Name)
	out.Objects = describeObjects(env.Store, services.Objects(env.Store, out.Name))
	return out
}

// Print writes a Service for people.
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
