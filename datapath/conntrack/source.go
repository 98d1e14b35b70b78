package conntrack

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Source says with which address a Pod's connections leave the cluster, in the kernel of its node.
type Source struct {
	// From is the Pod's address.
	From netip.Addr
	// As is the Egress IP, the zero Addr if the Pod leaves as its node.
	As netip.Addr
	// Routes are disjoint networks towards which the Pod leaves with another address than As.
	Routes []Route
	// Mark are the bits of ct_mark, any of which connections have that an Egress applied to.
	Mark uint32
	// Answered is set if the kernel may take an answer to the Pod for a connection to it, because it did not see the
	// request. The Pod's next packet would then be an answer, which is not translated.
	Answered bool
	// Except reports whether no Egress applies to a destination. It is no part of the text: it is the same for all
	// Pods.
	Except func(netip.Addr) bool
}

// Route is the source address for a network, the zero Addr for that of the node.
type Route struct {
	To netip.Prefix
	As netip.Addr
}

// Towards returns the Egress IP for a destination, or the zero Addr if no Egress applies.
func (s *Source) Towards(to netip.Addr) netip.Addr {
	as := s.As
	if i := slices.IndexFunc(s.Routes, func(r Route) bool { return r.To.Contains(to) }); i >= 0 {
		as = s.Routes[i].As
	}
	if as.IsValid() && s.Except(to) {
		return netip.Addr{}
	}
	return as
}

// Kind returns datapath.KindConntrack.
func (s *Source) Kind() datapath.Kind { return datapath.KindConntrack }

// Key names the Pod's address.
func (s *Source) Key() datapath.Key { return datapath.SourceKey(s.From) }

// String returns from=ADDRESS as=ADDRESS, or as=node, and then NETWORK=ADDRESS for each route.
func (s *Source) String() string {
	orNode := func(a netip.Addr) string {
		if !a.IsValid() {
			return "node"
		}
		return a.String()
	}
	words := []string{s.Key().Name, "as=" + orNode(s.As)}
	for _, r := range s.Routes {
		words = append(words, r.To.String()+"="+orNode(r.As))
	}
	return strings.Join(words, " ")
}

// Zone returns 0: the kernel translates what leaves the cluster.
func (s *Source) Zone() uint16 { return 0 }

// MadeByFlows returns true: a flow sets the mark that the kernel translates by.
func (s *Source) MadeByFlows() bool { return true }

// Outdated selects all connections of the Pod if it left with another address. A new Pod has none.
func (s *Source) Outdated(old datapath.Object) []datapath.Tuple {
	if old == nil || (old.(*Source).As == s.As && slices.Equal(old.(*Source).Routes, s.Routes)) {
		return nil
	}
	return s.allTuples()
}

// Ended selects what left with an Egress IP: the Pod may still send while its Egress goes, too.
func (s *Source) Ended() []datapath.Tuple {
	if !s.As.IsValid() && len(s.Routes) == 0 {
		return nil
	}
	return s.allTuples()
}

// Allows reports whether an entry leaves as it should. What is not translated does not leave the cluster, and TCP
// connections are left to their ends.
func (s *Source) Allows(e datapath.ConntrackEntry) bool {
	as := e.ReplyDst.Addr()
	if e.Proto == openflow.ProtoTCP || as == s.From {
		return true
	}
	if want := s.Towards(e.OrigDst.Addr()); want.IsValid() {
		return as == want
	}
	return e.Mark&s.Mark == 0
}

func (s *Source) allTuples() (tuples []datapath.Tuple) {
	for _, proto := range connectionlessProtocols(s.From) {
		tuples = append(tuples, datapath.Tuple{Proto: proto, Source: s.From})
		if s.Answered {
			tuples = append(tuples, datapath.Tuple{Proto: proto, Frontend: netip.AddrPortFrom(s.From, 0)})
		}
	}
	return tuples
}
