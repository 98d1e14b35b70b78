package ovs

import (
	"slices"

	"towtank/datapath/openflow"
)

// Foreign returns a sorted list with one line of text for each object on the switch that Towtank's agent did not
// install. These are flows without the agent's cookie, and ports without the agent's external ID. Learned flows are
// omitted. Groups and meters are never listed, because they carry no mark of their owner.
func (s *Switch) Foreign() []string {
	s.Tick()
	var out []string
	for r := range s.rules() {
		if !r.learned && !openflow.OurCookie(r.flow.Cookie()) {
			out = append(out, "flow "+r.flow.String())
		}
	}
	//determinism:ignore isOurs only looks, and the list is sorted
	for _, st := range s.ports {
		if st.Port != nil && !isOurs(st) {
			out = append(out, "port "+st.Port.String())
		}
	}
	slices.Sort(out)
	return out
}

func isOurs(st *PortState) bool { return st.Port.Ours() }
