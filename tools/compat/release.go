package main

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// release is a commit that users may have built.
type release struct {
	commit string
	// skipGoAPI is set if a later release has removed Go names of it, so that its API is not compared.
	skipGoAPI bool
	// upgrade is an indirect dependency, as MODULE@VERSION, that the release gets in the version of the working tree.
	// The packages that import it are then not compiled a second time.
	upgrade string
}

// programNames are the programs that have a command line.
var programNames = []string{"towtank", "towtank-agent", "towtank-controller"}

// source returns the directory with the release's files. It is in the user's cache, where Go finds what it compiled.
func (r release) source() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "towtank", r.commit)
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
	if r.upgrade != "" {
		if _, err := run(partial, "go", "get", r.upgrade); err != nil {
			return "", err
		}
	}
	return dir, os.Rename(partial, dir)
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

// build builds the programs of a tree into its bin/, and returns that.
func build(tree string) (string, error) {
	if _, err := run(tree, "go", "build", "-o", "bin/", "./cmd/..."); err != nil {
		return "", err
	}
	return filepath.Abs(filepath.Join(tree, "bin"))
}

// run returns what a command prints, also if it fails.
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
