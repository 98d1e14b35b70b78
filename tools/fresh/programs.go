//go:build linux

package main

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// requiredPrograms are the programs that the simulated new user finds in the PATH, besides the programs of Debian's
// essential packages. They are the README's prerequisites, the C toolchain, and awk. The list needs awk because
// Debian's packages install it under other names.
var requiredPrograms = []string{"go", "make", "git", "gcc", "cc", "as", "ld", "awk"}

// linkPrograms creates dir and fills it with symlinks to requiredPrograms and to the programs of Debian's base system.
func linkPrograms(dir string) error {
	programs, err := basePrograms()
	if err != nil {
		return err
	}
	for _, name := range requiredPrograms {
		path, err := exec.LookPath(name)
		if err != nil {
			return err
		}
		programs = append(programs, path)
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	for _, path := range programs {
		link := filepath.Join(dir, filepath.Base(path))
		if err := os.Symlink(path, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// basePrograms returns the paths of the programs in /bin and /usr/bin that belong to Debian's essential packages. Every
// user of every Debian machine has these programs.
func basePrograms() ([]string, error) {
	packages, err := output("dpkg-query", "--show", "--showformat=${Essential} ${binary:Package}\n")
	if err != nil {
		return nil, err
	}
	args := []string{"--listfiles"}
	for _, line := range packages {
		if name, ok := strings.CutPrefix(line, "yes "); ok {
			args = append(args, name)
		}
	}
	files, err := output("dpkg-query", args...)
	return slices.DeleteFunc(files, func(path string) bool {
		return filepath.Dir(path) != "/bin" && filepath.Dir(path) != "/usr/bin"
	}), err
}
