package conntrack

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Source declares the source address with which a Pod's connections leave the cluster. The agent uses it to find stale
// entries in the host's conntrack table on the Pod's node.
type Source struct {
	// From is the Pod's address.
	From netip.Addr
	// As is the Egress IP, or the zero Addr if the Pod uses its node's address.
	As netip.Addr
	// Routes overrides As for some destination networks, which must be disjoint.
	Routes []Route
	// Mark is a mask of ct_mark. A connection to which an Egress applied has at least one of these bits.
	Mark uint32
	// Answered is set if the kernel may miss the Pod's request, and so mistake the reply for a new connection to the
	// Pod. The Pod's next packet would then count as a reply and not be translated, so entries towards the Pod are
	// flushed too.
	Answered bool
	// Except reports whether a destination is exempt from all Egresses. It is not part of the text, because it is the
	// same for all Pods.
	Except func(netip.Addr) bool
}

// Route overrides a Pod's source address for one destination network. Connections to the network in the field To use
// the address in the field As. If As is zero, they use the node's address.
type Route struct {
	To netip.Prefix
	As netip.Addr
}

// Towards returns the Egress IP that the Pod uses for the given destination, or the zero Addr if no Egress applies.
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

// Key identifies s by the Pod's address.
func (s *Source) Key() datapath.Key { return datapath.SourceKey(s.From) }

// String returns the canonical text, "from=ADDRESS as=ADDRESS", followed by NETWORK=ADDRESS for each of Routes. The
// word "node" stands for the node's address.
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

// Zone returns the host's conntrack zone, 0, because the host translates the traffic that leaves the cluster.
func (s *Source) Zone() uint16 { return 0 }

// MadeByFlows returns true: OpenFlow flows alone decide which conntrack entries are created, because a flow sets the
// mark that selects the host's SNAT rule.
func (s *Source) MadeByFlows() bool { return true }

// Outdated returns the conntrack tuples to flush when the Source replaces oldVersion. If the field As or the field
// Routes has changed, the tuples select all UDP, SCTP and ICMP connections from the Pod. If oldVersion is nil, nothing
// is flushed, because a new Pod has no connections.
func (s *Source) Outdated(oldVersion datapath.Object) []datapath.Tuple {
	if oldVersion == nil || (oldVersion.(*Source).As == s.As && slices.Equal(oldVersion.(*Source).Routes, s.Routes)) {
		return nil
	}
	return s.allTuples()
}

// Ended returns the conntrack tuples to flush when the Source is deleted. They select all UDP, SCTP and ICMP
// connections of the Pod, because the Pod may still be sending while its Egress is removed. Ended returns nil if the
// Source has neither an Egress IP nor Routes.
func (s *Source) Ended() []datapath.Tuple {
	if !s.As.IsValid() && len(s.Routes) == 0 {
		return nil
	}
	return s.allTuples()
}

// Allows reports whether the conntrack entry e is valid for the Pod. The first case that applies decides:
//
//   - A TCP entry is valid.
//   - An entry whose source is not translated is valid. Its traffic stays in the cluster, unless noSNAT is set,
//     and the agent's audit of conntrack checks that case.
//   - If an Egress applies to the entry's destination, the source must be translated to that Egress IP.
//   - If no Egress applies, the entry's ct_mark must have no bit of the field Mark.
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
