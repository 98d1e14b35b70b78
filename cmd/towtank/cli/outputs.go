package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"towtank/internal/lib/manifest"
)

// checkOutput is like checkNotInput, but protects all scenario files. In "run --junit *.scenario", the flag takes the
// first scenario as its value, so that file is not among the inputs.
func checkOutput(flag, file string, inputs ...string) error {
	if strings.HasSuffix(file, scenarioSuffix) && isRegularFile(file) {
		return invalidf("%s: %s is a scenario, and would be overwritten", flag, file)
	}
	return checkNotInput(flag, file, inputs...)
}

// checkNotInput returns an error if the output file of a flag is one of the command's inputs. It treats every manifest
// as an input, because scenarios, directories and kustomizations refer to manifests that the command line does not
// name.
func checkNotInput(flag, file string, inputs ...string) error {
	if !isRegularFile(file) {
		return nil
	}
	if slices.ContainsFunc(inputs, func(input string) bool { return sameFile(file, input) }) {
		return invalidf("%s: %s is an input, and would be overwritten", flag, file)
	}
	if slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(file)) {
		data, err := manifest.ReadFile(file)
		if err == nil && bytes.Contains(data, []byte("apiVersion")) {
			return invalidf("%s: %s is a manifest, and would be overwritten", flag, file)
		}
	}
	return nil
}

func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// checkWritable returns an error if the file cannot be opened for writing. The error starts with the given flag name.
// The check creates a missing file, but does not truncate an existing one. An empty file name is accepted.
func checkWritable(flag, file string) error {
	if file == "" {
		return nil
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return invalidf("%s: %v", flag, err)
	}
	return f.Close()
}

// sameFile reports whether the paths a and b refer to the same existing file.
func sameFile(a, b string) bool {
	x, err1 := os.Stat(a)
	y, err2 := os.Stat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}
