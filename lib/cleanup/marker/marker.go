// Package marker marks the temporary directories and the network namespaces that tests create. The cleanup after a
// killed process often runs as root, so it deletes only marked directories and namespaces, and never trusts a name
// alone.
package marker

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

const (
	// File is the name of the marker file inside a directory. The file contains the directory's name, so that a copy of
	// the directory does not count as marked.
	File = ".created-by-towtank"
	// NamespaceDir has an empty file with the name of each marked namespace. Only root can write to it.
	NamespaceDir = "/run/towtank-test-netns"
)

// MkdirTemp creates a directory in os.TempDir() whose name begins with prefix. The directory contains a marker file,
// which shows the cleanup code that a test created it.
func MkdirTemp(prefix string) (string, error) {
	// The directory has a hidden name until the marker is written, so it never appears under its final name unmarked.
	hidden, err := os.MkdirTemp("", "."+prefix)
	if err != nil {
		return "", err
	}
	name := strings.TrimPrefix(filepath.Base(hidden), ".")
	dir := filepath.Join(filepath.Dir(hidden), name)
	err = os.WriteFile(filepath.Join(hidden, File), []byte(name), 0o600)
	if err == nil {
		err = os.Rename(hidden, dir)
	}
	if err != nil {
		return "", errors.Join(err, os.RemoveAll(hidden))
	}
	return dir, nil
}

// IsMarkedDir reports whether MkdirTemp created path for the current user. It is false for a symbolic link, and for
// another user's directory, because any user can write a marker.
func IsMarkedDir(path string) bool {
	info, err := os.Lstat(path)
	if err != nil || !info.IsDir() {
		return false
	}
	if int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return false
	}
	name, err := os.ReadFile(filepath.Join(path, File))
	return err == nil && string(name) == filepath.Base(path)
}

// MarkNamespace records in NamespaceDir that a test created the named network namespace, so that the cleanup code may
// delete the namespace. Call it before the namespace is created.
func MarkNamespace(name string) error {
	if err := os.MkdirAll(NamespaceDir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(NamespaceDir, name), nil, 0o644)
}

// UnmarkNamespace removes the marker file that MarkNamespace wrote for a network namespace, if the file exists.
func UnmarkNamespace(name string) error {
	if err := os.Remove(filepath.Join(NamespaceDir, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Namespaces returns the names of the network namespaces that MarkNamespace has recorded as created by tests.
func Namespaces() (names []string) {
	entries, _ := os.ReadDir(NamespaceDir) // it does not exist before the first namespace
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}
