package inputs

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"towtank"
	"towtank/internal/lib/manifest"
)

// Builtin is the prefix of files and directories that are embedded in the program, as in builtin:tour/first.scenario.
// The prefix alone stands for all of them.
const Builtin = "builtin:"

const builtinRoot = "scenarios/"

// builtinPath returns the path of name in towtank.Scenarios, and reports whether name has the prefix Builtin.
func builtinPath(name string) (at string, ok bool) {
	rest, ok := strings.CutPrefix(name, Builtin)
	return path.Clean(builtinRoot + rest), ok
}

// ReadFile reads a file from disk, or an embedded file if name has the prefix Builtin.
func ReadFile(name string) ([]byte, error) {
	at, ok := builtinPath(name)
	if !ok {
		return manifest.ReadFile(name)
	}
	data, err := towtank.Scenarios.ReadFile(at)
	if err != nil {
		return nil, fmt.Errorf("%s: no such file is built in", name)
	}
	return data, nil
}

// BuiltinScenarios returns the sorted names of the embedded scenarios at or below name. It fails if there are none.
func BuiltinScenarios(name string) (names []string, err error) {
	at, _ := builtinPath(name)
	err = fs.WalkDir(towtank.Scenarios, at, func(file string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(file, ".scenario") {
			names = append(names, Builtin+strings.TrimPrefix(file, builtinRoot))
		}
		return err
	})
	if err != nil || len(names) == 0 {
		return nil, fmt.Errorf("%s: no such scenario or directory is built in; %s runs all", name, Builtin)
	}
	slices.Sort(names)
	return names, nil
}
