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

// compareTry returns a message for each test input that towtank try passes in release r but fails in the working tree,
// or the other way round.
func compareTry(r release) ([]string, error) {
	differences, err := tryDifferences()
	return differences[r.commit], err
}

// tryDifferences returns, by release commit, a message for each test input that towtank try passes in only one of two
// versions: the release and the working tree. The result is computed once.
//
// To find those inputs, it builds every release and runs the tests of cmd/towtank/cli. These tests repeat their calls
// of towtank try with each released binary, and write the mismatches to a temporary directory; see
// cmd/towtank/cli/released_test.go.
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
