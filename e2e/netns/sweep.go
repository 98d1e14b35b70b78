//go:build linux

package netns

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"towtank/e2e/machine/namespace"
	"towtank/lib/cleanup/marker"
)

// ownName matches the names that begin with cleanup.Prefix, and captures the process ID.
var ownName = regexp.MustCompile(`^tt([0-9]+)-`)

// sweep deletes the network namespaces and temporary directories of earlier runs that were killed before they could
// clean up. It deletes only those that are marked as Towtank's (see lib/cleanup/marker). It kills no processes,
// because the child processes of a run die with the run.
func sweep() {
	for _, name := range marker.Namespaces() {
		if creatorHasEnded(name) {
			_ = namespace.Delete(name) // the next run tries again
		}
	}
	entries, _ := os.ReadDir(os.TempDir()) // if it is unusable, creating the cluster reports that
	for _, e := range entries {
		path := filepath.Join(os.TempDir(), e.Name())
		if creatorHasEnded(e.Name()) && marker.IsMarkedDir(path) {
			_ = os.RemoveAll(path)
		}
	}
}

// creatorHasEnded reports whether the name of a namespace or directory begins with "ttPID-", and the process with that
// PID no longer runs.
func creatorHasEnded(name string) bool {
	match := ownName.FindStringSubmatch(name)
	return match != nil && !processExists(match[1])
}

// processExists reports whether a process exists and is no zombie.
func processExists(pid string) bool {
	stat, err := os.ReadFile("/proc/" + pid + "/stat")
	_, after, _ := strings.Cut(string(stat), ") ")
	return err == nil && !strings.HasPrefix(after, "Z")
}
