// Package units evaluates the Store dump of a real agent, which lists the agent's units and the objects that each
// wants.
package units

import (
	"maps"
	"slices"
	"strings"

	"towtank/agent/inspect"
)

// Known returns the installed objects of the matching units as sorted "KIND TEXT" strings, without duplicates. A unit
// matches if match accepts its name, or the name of a Kubernetes object that the unit belongs to.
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

// Unclean returns one line for each wanted object that is not installed yet, and one for each orphaned unit that still
// wants objects. orphaned gets a unit's name and the key of its Pod, if any. It returns the reason why the unit has no
// Kubernetes object, or "" if it has one.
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
