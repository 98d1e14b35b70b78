package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// compareTry runs the tests of the command line, which repeat each call of towtank try with the release r. It returns
// the inputs that pass in only one of the two versions. See cmd/towtank/cli/released_test.go.
func compareTry(r release) ([]string, error) {
	dir, err := os.MkdirTemp("", "compat-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	tree, err := r.source()
	if err != nil {
		return nil, err
	}
	bin, err := build(tree)
	if err == nil {
		err = os.Symlink(filepath.Join(bin, "towtank"), filepath.Join(dir, r.commit))
	}
	if err != nil {
		return nil, err
	}
	out, err := run(".", "env", "TOWTANK_RELEASES="+dir, "go", "test", "-count=1", "-timeout=1h", "./cmd/towtank/cli")
	if err != nil {
		return nil, fmt.Errorf("%w%s", err, out)
	}
	text, err := os.ReadFile(filepath.Join(dir, r.commit+".txt"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var differences []string
	for line := range strings.Lines(string(text)) {
		differences = append(differences, "try of "+r.commit+": "+strings.TrimSpace(line))
	}
	return differences, nil
}
