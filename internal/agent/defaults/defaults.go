// Package defaults lists the recommended settings of each version, which a settings file selects with a line such as
// defaults: "0.5". The agent, the scenario language and the tools that read a cluster's settings share it.
package defaults

// Latest is the newest version of the recommended agent settings. New installations select it with the key "defaults"
// in their settings file.
const Latest = "0.5"

// Setting is a boolean agent setting with its recommended value.
type Setting struct {
	Name string
	On   bool
}

// Of returns the recommended agent settings of the given version, such as "0.5". It includes only the settings that
// differ from the behaviour of an empty settings file. It returns nil for a version without recommended settings. The
// behaviour that a released version selects never changes.
func Of(version string) []Setting {
	if version == Latest {
		return []Setting{
			{"failback", false}, {"strictEgress", true}, {"hostRulesFirst", true},
			{"fastPath", true}, {"untrackedGossip", true},
		}
	}
	return nil
}
