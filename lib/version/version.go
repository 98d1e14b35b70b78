// Package version holds the version that all Towtank programs report.
package version

import (
	"runtime"
	"runtime/debug"
)

// Release is the version of the programs, the tag of the images and the version of the chart. A test checks that the
// files in deploy/ match it.
const Release = "0.9.0"

// Image is the agent's image in the manifests.
const Image = "towtank:" + Release

// Source returns Release followed by the Git commit that the program was built from, and ".dirty" if there were
// uncommitted changes, such as 0.9.0+3c1e34c01234.dirty. If the build has no VCS information, it returns only Release.
func Source() string {
	commit := ""
	dirty := ""
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			switch {
			case s.Key == "vcs.revision":
				commit = "+" + s.Value[:min(len(s.Value), 12)]
			case s.Key == "vcs.modified" && s.Value == "true":
				dirty = ".dirty"
			}
		}
	}
	return Release + commit + dirty
}

// String returns the result of Source, followed by the Go version.
func String() string { return Source() + " " + runtime.Version() }
