// Package version has the version that every program tells.
package version

import (
	"runtime"
	"runtime/debug"
	"strings"
)

// Source is what Go noted when it built the program: the release, or the commit and whether files were changed.
func Source() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" {
		return "(devel)"
	}
	out := info.Main.Version
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && !strings.Contains(out, s.Value[:min(len(s.Value), 12)]) {
			out += " " + s.Value
		}
	}
	return out
}

// String is Source with the version of Go.
func String() string { return Source() + " " + runtime.Version() }
