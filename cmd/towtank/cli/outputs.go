package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"towtank/lib/manifest"
)

// checkOutput returns an error if the output file of a flag is one of the command's inputs, or is "-".
//
// It protects all scenarios and manifests too. In "run --junit *.scenario", the flag takes the first scenario as its
// value, and scenarios, directories and kustomizations refer to manifests that the command line does not name.
func checkOutput(flag, file string, inputs ...string) error {
	switch {
	case file == stdin:
		return invalidf("%s: found %s, allowed: the name of a file, such as /dev/stdout", flag, file)
	case !isRegularFile(file):
		return nil
	case strings.HasSuffix(file, scenarioSuffix):
		return invalidf("%s: %s is a scenario, and would be overwritten", flag, file)
	case slices.ContainsFunc(inputs, func(input string) bool { return sameFile(file, input) }):
		return invalidf("%s: %s is an input, and would be overwritten", flag, file)
	case looksLikeManifest(file):
		return invalidf("%s: %s is a manifest, and would be overwritten", flag, file)
	}
	return nil
}

// apiVersionKey matches the key apiVersion at the start of a line. Logs and results only quote it within a line.
var apiVersionKey = regexp.MustCompile(`(?m)^[ \t{]*"?apiVersion"?:`)

// looksLikeManifest reports whether the file has the extension of a manifest, and a Kubernetes object in it.
func looksLikeManifest(file string) bool {
	if !slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(file)) {
		return false
	}
	data, err := manifest.ReadFile(file)
	return err == nil && apiVersionKey.Match(data)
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
