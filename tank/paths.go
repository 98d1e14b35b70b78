package tank

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"towtank/internal/try/inputs"
)

// isPath reports whether s is a file path rather than an inline manifest. s counts as a manifest if it is empty, has
// several lines, contains ": ", or starts with "{".
func isPath(s string) bool {
	return s != "" && !strings.Contains(s, "\n") && !strings.Contains(s, ": ") && !strings.HasPrefix(s, "{")
}

// readManifests returns the manifests at path, as one YAML stream. For a directory, it reads the YAML and JSON files
// directly inside. A Helm chart, a kustomization, and a directory without such files are read in the same way as by
// towtank try.
func readManifests(path string) ([]byte, error) {
	entries, _ := os.ReadDir(path) // empty if path is a file
	var paths []string
	for _, e := range entries {
		if !e.IsDir() && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(e.Name())) {
			paths = append(paths, filepath.Join(path, e.Name()))
		}
	}
	if len(paths) == 0 || slices.ContainsFunc(entries, needsRendering) {
		paths = []string{path}
	}
	found, err := inputs.Find(paths, strings.NewReader(""), inputs.Options{})
	if err != nil {
		return nil, err
	}
	if len(found.Unread) > 0 { // otherwise the test could pass without the policies in the unread input
		return nil, errors.New(found.Unread[0].Text)
	}
	var texts [][]byte
	for _, f := range found.Files {
		texts = append(texts, f.Data)
	}
	return bytes.Join(texts, []byte("\n---\n")), nil
}

// needsRendering reports whether directory entry e, such as Chart.yaml, marks its directory as a Helm chart or a
// kustomization.
func needsRendering(e os.DirEntry) bool {
	return slices.Contains([]string{"Chart.yaml", "kustomization.yaml", "kustomization.yml", "Kustomization"}, e.Name())
}
