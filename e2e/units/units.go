// Package units evaluates the desired state that a real agent reports. That state is a list of units, such as a Pod
// sandbox or a Service port, each with the datapath objects that it needs.
package units

import (
	"maps"
	"slices"
	"strings"

	"towtank/agent/inspect"
)

// Known returns the datapath objects that an agent has installed for some of the given units, as sorted "KIND TEXT"
// strings without duplicates. A unit is a part of the agent's desired state, such as a Pod sandbox. The function match
// selects the units: it must accept the unit's name, or the name of a Kubernetes object that the unit belongs to.
func Known(units []inspect.Unit, match func(unit string) bool) []string {
	seen := map[string]bool{}
	for _, u := range units {
		if !match(u.Name) && !slices.ContainsFunc(u.About, match) {
			continue
		}
		for _, o := range u.Objects {
			if o.Known {
				seen[string(o.Kind)+" "+o.Text] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(seen))
}

// Unclean describes the unfinished work and the leftovers in the given units, which make up an agent's desired state.
// It returns one line for each datapath object that is not installed yet. It also returns one line for each unit that
// still has datapath objects although its Kubernetes object is gone.
//
// The function orphaned tells whether a unit's Kubernetes object is gone. It receives the unit's name and the key of
// the unit's Pod, if any. It returns an explanation if the object is gone, and "" otherwise.
func Unclean(units []inspect.Unit, orphaned func(unit, pod string) string) (out []string) {
	for _, u := range units {
		for _, o := range u.Objects {
			if !o.Known {
				out = append(out, "pending: "+string(o.Kind)+" "+o.Text)
			}
		}
		pod := ""
		for _, a := range u.About {
			if key, ok := strings.CutPrefix(a, "pod/"); ok {
				pod = key
			}
		}
		if why := orphaned(u.Name, pod); why != "" && len(u.Objects) > 0 {
			out = append(out, u.Name+": "+why)
		}
	}
	return out
}
