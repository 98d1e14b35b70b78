package ovs

import (
	"slices"

	"towtank/datapath/openflow"
)

// Foreign describes the objects on the switch that the agent did not install, one per line, sorted. These are flows
// without an agent cookie, and ports without the agent's external ID. Learned flows are omitted. Groups and meters have
// no owner mark, so they are never foreign.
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
