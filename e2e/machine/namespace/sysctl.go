//go:build linux

package namespace

import (
	_ "embed"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed sysctl.conf
var sysctlConf string

// resetSysctls applies sysctl.conf to the calling thread's network namespace. It leaves out the settings that this
// kernel does not have.
func resetSysctls() error {
	devices := map[string][]string{} // the entries of each directory with a "*", which is slow to list
	for line := range strings.Lines(sysctlConf) {
		name, value, found := strings.Cut(strings.TrimSpace(line), " = ")
		if !found || strings.HasPrefix(name, "#") {
			continue
		}
		path := sysctlPath(name)
		dirs := []string{filepath.Dir(path)}
		if pattern := dirs[0]; strings.HasSuffix(pattern, "*") {
			if devices[pattern] == nil {
				devices[pattern], _ = filepath.Glob(pattern) // the pattern is valid
			}
			dirs = devices[pattern]
		}
		for _, dir := range dirs {
			err := writeIfDifferent(filepath.Join(dir, filepath.Base(path)), value)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}

func sysctlPath(name string) string { return "/proc/sys/" + strings.ReplaceAll(name, ".", "/") }

// writeIfDifferent writes value to the sysctl file at path, unless the file already has that value. Many sysctl writes
// take a lock that all namespaces share, so needless writes are slow.
func writeIfDifferent(path, value string) error {
	current, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if slices.Equal(strings.Fields(string(current)), strings.Fields(value)) {
		return nil
	}
	return os.WriteFile(path, []byte(value), 0)
}
