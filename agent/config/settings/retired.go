package settings

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// retiredSetting is a name that stored settings and scenarios may contain, but that has no effect.
type retiredSetting struct {
	name string
	// current is the value that asks for the present behaviour, and behaviour describes that behaviour.
	current, behaviour string
}

// retired is the only place that knows the retired names.
var retired = []retiredSetting{
	{
		name:      "defaults",
		current:   "0.8",
		behaviour: "each omitted setting has its present default, and CHANGELOG.md says what differs",
	},
	{
		name:      "releaseUnhealthy",
		current:   "true",
		behaviour: "a node that cannot serve a pool address always gives it up to a node that can",
	},
	{
		name:      "assignBySubnet",
		current:   "true",
		behaviour: "a pool address always lives on the network card of its subnet",
	},
	{
		name:      "extendAffinity",
		current:   "true",
		behaviour: "the timeout of session affinity always counts from a client's last connection",
	},
	{
		name:      "releaseOutOfService",
		current:   "true",
		behaviour: "the IPPool addresses of deleted Pods are always released if their Node is out of service",
	},
}

// RetiredNames returns the names that are accepted wherever a setting can stand, and have no effect.
func RetiredNames() []string {
	var list []string
	for _, r := range retired {
		list = append(list, r.name)
	}
	return list
}

// IsRetired reports whether name is one of RetiredNames.
func IsRetired(name string) bool { return slices.Contains(RetiredNames(), name) }

// RetiredNote returns a sentence, without a full stop, that says what applies in place of the given value of a retired
// setting. It returns "" if the value asks for the present behaviour, or if name is not retired.
func RetiredNote(name, value string) string {
	for _, r := range retired {
		if r.name == name && r.current != value {
			return fmt.Sprintf("%s is retired, so the value %q has no effect: %s", name, value, r.behaviour)
		}
	}
	return ""
}

// removeRetired removes the retired settings from the values of a settings file, and returns the RetiredNote of each
// that has one.
func removeRetired(values map[string]json.RawMessage) (notes []string) {
	keys := slices.Sorted(maps.Keys(values))
	for _, r := range retired {
		for _, key := range keys {
			if !strings.EqualFold(key, r.name) {
				continue
			}
			if note := RetiredNote(r.name, strings.Trim(string(values[key]), `"`)); note != "" {
				notes = append(notes, note)
			}
			delete(values, key)
		}
	}
	return notes
}
