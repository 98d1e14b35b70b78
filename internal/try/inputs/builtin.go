package inputs

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"towtank/lib/manifest"
	"towtank/scenarios"
)

// Builtin is the name prefix of the scenario files and directories that are embedded in the program, as in
// builtin:tour/first.scenario. The bare prefix names the directory of all embedded scenarios.
const Builtin = "builtin:"

// builtinPath returns the path in the embedded file system scenarios.Files for a name such as "builtin:tour". ok is
// false if the name lacks the prefix "builtin:".
func builtinPath(name string) (at string, ok bool) {
	rest, ok := strings.CutPrefix(name, Builtin)
	return path.Join(".", rest), ok
}

// ReadFile reads a file from disk, or an embedded file if name has the prefix Builtin.
func ReadFile(name string) ([]byte, error) {
	at, ok := builtinPath(name)
	if !ok {
		return manifest.ReadFile(name)
	}
	data, err := scenarios.Files.ReadFile(at)
	if err != nil {
		return nil, fmt.Errorf("%s: no such file is built in", name)
	}
	return data, nil
}

// BuiltinScenarios returns the sorted names of the embedded scenarios in a file or directory such as builtin:tour. It
// includes subdirectories, and fails if it finds no scenario.
func BuiltinScenarios(name string) (names []string, err error) {
	at, _ := builtinPath(name)
	err = fs.WalkDir(scenarios.Files, at, func(file string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(file, ".scenario") {
			names = append(names, Builtin+file)
		}
		return err
	})
	if err != nil || len(names) == 0 {
		return nil, fmt.Errorf("%s: no such scenario or directory is built in; %s runs all", name, Builtin)
	}
	slices.Sort(names)
	return names, nil
}
