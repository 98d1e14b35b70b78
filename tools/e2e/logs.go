//go:build linux

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
)

// logsPath is the directory in which the logs of failed tests are kept.
const logsPath = "bin/e2e-logs"

// logStore gives each run of a test a directory for the logs of its agents, controller and switches.
type logStore struct {
	dir string // absolute, because tests run in different directories
	// naming is held while a free name is chosen and taken.
	naming sync.Mutex
}

// openLogStore creates the directory path. Unless keepOld is set, it first removes the logs of the previous run.
func openLogStore(path string, keepOld bool) (*logStore, error) {
	dir, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	if !keepOld {
		if err := os.RemoveAll(dir); err != nil {
			return nil, fmt.Errorf("removing the logs of the previous run: %w", err)
		}
	}
	return &logStore{dir: dir}, os.MkdirAll(dir, 0o755)
}

// create returns a new, empty directory. The caller must remove it, or pass it to keep.
func (s *logStore) create() (string, error) {
	dir, err := os.MkdirTemp(s.dir, "running-")
	if err != nil {
		return "", err
	}
	return dir, os.Chmod(dir, 0o755) // the user who ran sudo reads the logs
}

// keep renames dir after the test with the given name, adds the test's output as output.txt, and returns the new path.
func (s *logStore) keep(dir, name, output string) (string, error) {
	s.naming.Lock()
	defer s.naming.Unlock()
	base := filepath.Join(s.dir, directoryName(name))
	path := base
	for n := 2; ; n++ {
		err := os.Rename(dir, path)
		if err == nil {
			return path, os.WriteFile(filepath.Join(path, "output.txt"), []byte(output), 0o644)
		}
		if !errors.Is(err, fs.ErrExist) {
			return "", err
		}
		path = fmt.Sprintf("%s-%d", base, n)
	}
}

var unsafeInPath = regexp.MustCompile(`[^A-Za-z0-9_.]+`)

// directoryName turns the name of a test into a file name that needs no quotes in a shell. It shortens a long name in
// the middle, because the seed is at the end.
func directoryName(testName string) string {
	const maxHalfBytes = 60
	name := strings.Trim(unsafeInPath.ReplaceAllString(testName, "-"), "-.")
	if len(name) > 2*maxHalfBytes {
		return name[:maxHalfBytes] + "..." + name[len(name)-maxHalfBytes:]
	}
	return name
}
