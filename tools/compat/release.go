package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// release is a released commit with which the working tree must stay compatible.
type release struct {
	commit string
	// keepsLibraries builds the release with its own versions of all libraries, instead of the working tree's.
	keepsLibraries bool
}

// programNames are the programs whose commands and flags are compared.
var programNames = []string{"towtank", "towtank-agent", "towtank-controller"}

// source returns a directory with the release's source, and extracts it from git on first use. The directory is in the
// user's cache, and its fixed path lets Go reuse its build cache. Unless r.keepsLibraries is set, the release gets the
// working tree's versions of all libraries, so that the builds share the compiled packages.
func (r release) source() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	var libraries []string
	if !r.keepsLibraries {
		if libraries, err = requiredModules(); err != nil {
			return "", err
		}
	}
	digest := sha256.Sum256([]byte(strings.Join(libraries, " ")))
	dir := filepath.Join(cache, "towtank", fmt.Sprintf("%s-%x", r.commit, digest[:4]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	archive, err := run(".", "git", "archive", r.commit)
	if err != nil {
		return "", fmt.Errorf("%w\nThis needs a clone with the history: git fetch --unshallow", err)
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	partial, err := os.MkdirTemp(filepath.Dir(dir), "partial-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(partial)
	if err := unpack(archive, partial); err != nil {
		return "", err
	}
	if len(libraries) > 0 {
		if _, err := run(partial, "go", append([]string{"get"}, libraries...)...); err != nil {
			return "", err
		}
	}
	return dir, os.Rename(partial, dir)
}

// requiredModules returns the requirements in the working tree's go.mod, each as MODULE@VERSION.
func requiredModules() ([]string, error) {
	data, err := run(".", "go", "mod", "edit", "-json")
	if err != nil {
		return nil, err
	}
	var file struct {
		Require []struct{ Path, Version string }
	}
	if err := json.Unmarshal(data, &file); err != nil {
		return nil, err
	}
	var list []string
	for _, required := range file.Require {
		list = append(list, required.Path+"@"+required.Version)
	}
	return list, nil
}

func unpack(archive []byte, dir string) error {
	for files := tar.NewReader(bytes.NewReader(archive)); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if h.Typeflag != tar.TypeReg {
			continue
		}
		path := filepath.Join(dir, h.Name)
		data, err := io.ReadAll(files)
		if err := errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o755)); err != nil {
			return err
		}
		if err := os.WriteFile(path, data, h.FileInfo().Mode()); err != nil {
			return err
		}
	}
}

// build builds all commands of the given source tree into the tree's bin directory, and returns the absolute path of
// that directory.
func build(tree string) (string, error) {
	if _, err := run(tree, "go", "build", "-o", "bin/", "./cmd/..."); err != nil {
		return "", err
	}
	return filepath.Abs(filepath.Join(tree, "bin"))
}

// run runs a program in dir, and returns the program's standard output even if the program fails. The error includes
// the program's standard error.
func run(dir, program string, args ...string) ([]byte, error) {
	c := exec.Command(program, args...)
	var stderr bytes.Buffer
	c.Dir = dir
	c.Stderr = &stderr
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", program, strings.Join(args[:min(len(args), 3)], " "), err, &stderr)
	}
	return out, err
}
