package inputs

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"towtank"
	"towtank/internal/ground/reader"
)

// Builtin begins the name of a shipped file or directory: builtin:tour/first.scenario. Alone it stands for all.
const Builtin = "builtin:"

const builtinRoot = "scenarios/"

// builtinPath returns the path in towtank.Scenarios that a name stands for.
func builtinPath(name string) (at string, ok bool) {
	rest, ok := strings.CutPrefix(name, Builtin)
	return path.Clean(builtinRoot + rest), ok
}

// ReadFile reads a file of the user's or a shipped one.
func ReadFile(name string) ([]byte, error) {
	at, ok := builtinPath(name)
	if !ok {
		return reader.ReadFile(name)
	}
	data, err := towtank.Scenarios.ReadFile(at)
	if err != nil {
		return nil, fmt.Errorf("%s: no such file is built in", name)
	}
	return data, nil
}

// BuiltinScenarios returns the names of the shipped scenarios at or below a name.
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
