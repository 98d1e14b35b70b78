// Package version has the version that every program tells.
package version

import (
	"runtime"
	"runtime/debug"
)

// Release is the version of the programs, the tag of the images and the version of the chart. A test holds deploy/ to
// it.
const Release = "0.6.0"

// Image is the agent's image in the manifests.
const Image = "towtank:" + Release

// Source is Release with the commit that Go noted when it built the program, and whether files were changed:
// 0.6.0+3c1e34c01234.dirty.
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

// String is Source with the version of Go.
func String() string { return Source() + " " + runtime.Version() }
