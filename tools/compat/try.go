package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// compareTry returns the test inputs for which towtank try passes in the release r but fails in the working tree, or
// the other way round.
func compareTry(r release) ([]string, error) {
	differences, err := tryDifferences()
	return differences[r.commit], err
}

// tryDifferences finds the test inputs for which towtank try behaves differently in a release and in the working tree.
// On its first call, it runs the tests of cmd/towtank/cli against the binaries of all releases. It reads the
// differences from the files that released_test.go writes there. The returned map's key is the release's commit.
var tryDifferences = sync.OnceValues(func() (map[string][]string, error) {
	dir, err := os.MkdirTemp("", "compat-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	for _, r := range releases {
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
	}
	// Earlier releases would run out of memory in the first test, and fetch from the server of the second.
	const skip = "-skip=TestLimits|TestTryFetchesNothingForAKustomization"
	out, err := run(".", "env", "TOWTANK_RELEASES="+dir, "go", "test", "-count=1", "-timeout=1h", skip,
		"./cmd/towtank/cli")
	if err != nil {
		return nil, fmt.Errorf("%w%s", err, out)
	}
	differences := map[string][]string{}
	for _, r := range releases {
		text, err := os.ReadFile(filepath.Join(dir, r.commit+".txt"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			differences[r.commit] = append(differences[r.commit], "try of "+r.commit+": "+strings.TrimSpace(line))
		}
	}
	return differences, nil
})
