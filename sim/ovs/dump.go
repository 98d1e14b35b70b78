package ovs

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Dump returns the objects on the switch that belong to Towtank's agent, sorted by key. These are the flows with the
// agent's cookie, except learned flows, and the ports with the agent's external ID. All groups and meters are included,
// because they carry no mark of their owner.
//
// The result also has an openflow.Round for each run of Antrea's agent that has left flows on the switch.
func (s *Switch) Dump() []datapath.Object {
	list := s.dump(func(r *rule) bool { return !r.learned && openflow.OurCookie(r.flow.Cookie()) }, isOurs)
	if rounds := s.rounds(); len(rounds) > 0 {
		list = append(list, rounds...)
		datapath.SortObjects(list)
	}
	return list
}

// rounds returns an openflow.Round for each run of Antrea's agent that still has flows on the switch, in no particular
// order.
func (s *Switch) rounds() []datapath.Object {
	var list []datapath.Object
	for r := range s.rules() {
		if round, is := openflow.RoundOf(r.flow.Cookie()); is && !slices.Contains(list, datapath.Object(round)) {
			list = append(list, round)
		}
	}
	return list
}

// DumpAll returns all flows, groups, meters and ports, sorted by key, no matter which program installed them. It omits
// learned flows and the local port.
func (s *Switch) DumpAll() []datapath.Object {
	return s.dump(func(r *rule) bool { return !r.learned }, func(*PortState) bool { return true })
}

func (s *Switch) dump(flow func(*rule) bool, port func(*PortState) bool) []datapath.Object {
	s.Tick()
	var list []datapath.Object
	for r := range s.rules() {
		if flow(r) {
			list = append(list, r.flow)
		}
	}
	for _, g := range s.groups {
		list = append(list, g.g)
	}
	for _, m := range s.meters {
		list = append(list, m.m)
	}
	//determinism:ignore port only looks, and the list is sorted
	for _, st := range s.ports {
		if st.Port != nil && port(st) {
			list = append(list, st.Port)
		}
	}
	datapath.SortObjects(list)
	return list
}

// Learned returns the flows that learn actions have created, sorted by key.
func (s *Switch) Learned() []*openflow.Flow {
	s.Tick()
	var list []*openflow.Flow
	for _, set := range s.learned {
		for r := range set {
			list = append(list, r.flow)
		}
	}
	slices.SortFunc(list, func(a, b *openflow.Flow) int { return a.Key().Compare(b.Key()) })
	return list
}

// BucketPackets returns the number of packets that each bucket of a group has handled, or nil if the group does not
// exist.
func (s *Switch) BucketPackets(groupID uint32) []uint64 {
	if g := s.groups[groupID]; g != nil {
		return slices.Clone(g.bucketPackets)
	}
	return nil
}

// Flows returns all flows, including learned flows, in the order of SortFlows.
func (s *Switch) Flows() []*openflow.Flow {
	s.Tick()
	var list []*openflow.Flow
	for r := range s.rules() {
		list = append(list, r.flow)
	}
	SortFlows(list)
	return list
}

// HasFlows reports whether the switch has any flow. It is much cheaper than Flows.
func (s *Switch) HasFlows() bool {
	for range s.rules() {
		return true
	}
	return false
}

// SortFlows sorts flows by table, then by descending priority, then by key.
func SortFlows(list []*openflow.Flow) {
	slices.SortFunc(list, func(a, b *openflow.Flow) int {
		return cmp.Or(cmp.Compare(a.Table(), b.Table()), cmp.Compare(b.Priority(), a.Priority()),
			strings.Compare(a.Key().Name, b.Key().Name))
	})
}

// DumpText returns all flows (including learned flows), groups and meters as text, like ovs-ofctl dump-flows
// --no-stats, dump-groups and dump-meters. Flows are sorted by table and descending priority.
func (s *Switch) DumpText() string {
	var b strings.Builder
	for _, f := range s.Flows() {
		b.WriteString(f.String())
		b.WriteByte('\n')
	}
	for _, id := range slices.Sorted(maps.Keys(s.groups)) {
		b.WriteString(s.groups[id].g.String())
		b.WriteByte('\n')
	}
	for _, id := range slices.Sorted(maps.Keys(s.meters)) {
		b.WriteString(s.meters[id].m.String())
		b.WriteByte('\n')
	}
	return b.String()
}
