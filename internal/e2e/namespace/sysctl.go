//go:build linux

package namespace

import (
	_ "embed"
	"fmt"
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
	for line := range strings.Lines(sysctlConf) {
		name, value, found := strings.Cut(strings.TrimSpace(line), " = ")
		if !found || strings.HasPrefix(name, "#") {
			continue
		}
		paths, err := filepath.Glob(sysctlPath(name))
		if err != nil {
			return fmt.Errorf("sysctl %s: %w", name, err)
		}
		for _, path := range paths {
			if err := writeIfDifferent(path, value); err != nil {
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
