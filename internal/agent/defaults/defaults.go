// Package defaults lists the recommended settings of each version, which a settings file selects with its key
// "defaults". The agent, the scenario language and the tools that read a cluster's settings share it.
package defaults

import "slices"

// Setting is an agent setting with its recommended value.
type Setting struct {
	Name string
	// Value is a bool or a string, as in a settings file.
	Value any
}

// versions lists, oldest first, the settings that each version adds to those of the version before it. The entry of a
// released version never changes. To raise Latest, append an entry: go test ./docs then names each file that is behind.
var versions = []struct {
	name string
	adds []Setting
}{
	{"0.5", []Setting{
		{"failback", false},
		{"strictEgress", true},
		{"hostRulesFirst", true},
		{"fastPath", true},
		{"untrackedGossip", true},
	}},
	{"0.6", []Setting{
		{"agentGrace", "5m"},
		{"releaseOutOfService", true},
	}},
	{"0.7", []Setting{
		{"releaseUnhealthy", true},
		{"assignBySubnet", true},
		{"removeKubeProxyRules", true},
		{"acceptVirtualSources", true},
		{"extendAffinity", true},
	}},
	{"0.8", nil}, // it changes only scenarios and Go tests
}

// Latest is the newest version of the recommended agent settings. New installations select it with the key "defaults"
// in their settings file.
var Latest = versions[len(versions)-1].name

// Versions returns all versions that have recommended settings, oldest first.
func Versions() []string {
	var names []string
	for _, v := range versions {
		names = append(names, v.name)
	}
	return names
}

// AtLeast reports whether version is the version oldest, or a later one. It returns false for "" and for an unknown
// version.
func AtLeast(version, oldest string) bool {
	all := Versions()
	return slices.Index(all, version) >= max(slices.Index(all, oldest), 0)
}

// Of returns the recommended agent settings of the given version, such as "0.6". It includes only the settings that
// differ from the behaviour of an empty settings file. It returns nil for a version without recommended settings.
func Of(version string) []Setting {
	var settings []Setting
	for _, v := range versions {
		settings = append(settings, v.adds...)
		if v.name == version {
			return settings
		}
	}
	return nil
}
