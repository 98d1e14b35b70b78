package tank

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"towtank/internal/app/try/inputs"
)

// isPath reports whether s is a file path and not an inline manifest. A manifest has several lines, contains ": ", or
// starts with "{".
func isPath(s string) bool {
	return s != "" && !strings.Contains(s, "\n") && !strings.Contains(s, ": ") && !strings.HasPrefix(s, "{")
}

// readManifests returns the contents of the file at path, or of the YAML and JSON files in that directory. It handles a
// chart, a kustomization, and a directory that has manifests only in subdirectories as towtank try does.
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

// needsRendering reports whether e marks its directory as a Helm chart or a kustomization.
func needsRendering(e os.DirEntry) bool {
	return slices.Contains([]string{"Chart.yaml", "kustomization.yaml", "kustomization.yml", "Kustomization"}, e.Name())
}
