// Package defaults lists the recommended settings of each version, which a settings file selects with a line such as
// defaults: "0.6". The agent, the scenario language and the tools that read a cluster's settings share it.
package defaults

// Latest is the newest version of the recommended agent settings. New installations select it with the key "defaults"
// in their settings file.
const Latest = "0.6"

// Versions returns all versions that have recommended settings, oldest first.
func Versions() []string { return []string{"0.5", "0.6"} }

// Setting is an agent setting with its recommended value.
type Setting struct {
	Name string
	// Value is a bool or a string, as in a settings file.
	Value any
}

// Of returns the recommended agent settings of the given version, such as "0.6". It includes only the settings that
// differ from the behaviour of an empty settings file. It returns nil for a version without recommended settings. The
// behaviour that a released version selects never changes.
func Of(version string) []Setting {
	switch version {
	case "0.5":
		return []Setting{
			{"failback", false}, {"strictEgress", true}, {"hostRulesFirst", true},
			{"fastPath", true}, {"untrackedGossip", true},
		}
	case "0.6":
		return append(Of("0.5"), Setting{"agentGrace", "5m"}, Setting{"releaseOutOfService", true})
	}
	return nil
}
