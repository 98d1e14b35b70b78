package tables

import (
	"cmp"
	"maps"
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/config"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// A program may write the exported fields of Tables directly, whether or not New created them. The internal indexes do
// not see such writes, so queries on those fields build a temporary view from them.

// View returns an indexed, read-only view of the tables, which the agent's own packages query. If a running agent uses
// the tables, this is the agent's live view. Otherwise a new view is built from the current contents of the exported
// fields.
func (t *Tables) View() *state.View {
	if s := state.Of(t); s != nil && s.Live {
		return s.View
	}
	return t.viewOfFields()
}

// viewOfFields builds a new view from the current contents of the exported fields.
func (t *Tables) viewOfFields() *state.View {
	s := state.New(cmp.Or(t.Cfg, &config.Config{}), &t.Features)
	t.copyFields(s)
	// Take each slice's Service from its key in t.Slices, and ignore the slice's labels.
	byService := map[string][]*discoveryv1.EndpointSlice{}
	//determinism:ignore each Service has its own row
	for service, of := range t.Slices {
		for _, key := range slices.Sorted(maps.Keys(of)) {
			byService[service] = append(byService[service], of[key])
		}
	}
	s.View.Slices = reads.Over(s.Graph, byService, slices.Equal).Table
	return s.View
}

// copyFields copies the exported fields of the tables into the internal state s. It copies the API objects, the sync
// flags, the Pod sandboxes, and the node's ports, links and addresses.
func (t *Tables) copyFields(s *state.State) {
	reads.Replace(s.Services, t.Services)
	reads.Replace(s.Nodes, t.Nodes)
	reads.Replace(s.Pods, t.Pods)
	reads.Replace(s.Namespaces, t.Namespaces)
	reads.Replace(s.Egresses, t.Egresses)
	reads.Replace(s.EgressGroups, t.EgressGroups)
	reads.Replace(s.Pools, t.Pools)
	reads.Replace(s.IPPools, t.IPPools)
	reads.Replace(s.NetworkPolicies, t.NetworkPolicies)
	reads.Replace(s.Synced, t.Synced)
	reads.Replace(s.Ports, t.Ports)
	reads.Replace(s.Links, t.Links)
	reads.Replace(s.Addresses, t.Addresses)
	//determinism:ignore each has a row of its own
	for name, sandbox := range t.Sandboxes {
		s.Sandboxes.Set(name, (*state.Sandbox)(sandbox))
	}
	//determinism:ignore a slice belongs to one Service
	for _, of := range t.Slices {
		//determinism:ignore each has a row of its own
		for key, slice := range of {
			s.Slices.Set(key, slice)
		}
	}
}

// writable returns the internal state in which the tables store their contents. If there is none yet, because the
// tables were not created by New, it first builds that state from the exported fields.
func (t *Tables) writable() *state.State {
	if state.Of(t) == nil {
		s := state.New(cmp.Or(t.Cfg, &config.Config{}), &t.Features)
		t.copyFields(s)
		t.exposeState(s)
	}
	return state.Of(t)
}
