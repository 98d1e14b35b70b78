// Package defaults has the recommended settings of each version, which the setting defaults selects. The agent, the
// scenario language and the tools that read a cluster's settings share it.
package defaults

// Latest is the version that new installations select.
const Latest = "0.5"

// Setting is a setting that a version's defaults turn on or off.
type Setting struct {
	Name string
	On   bool
}

// Of returns the settings in which a version's defaults differ from those of an empty file. What a released
// version's defaults do never changes. It is nil for a version without defaults.
func Of(version string) []Setting {
	if version == Latest {
		return []Setting{
			{"failback", false}, {"strictEgress", true}, {"hostRulesFirst", true},
			{"fastPath", true}, {"untrackedGossip", true},
		}
	}
	return nil
}
