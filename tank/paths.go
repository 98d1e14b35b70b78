package tank

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// isPath reports whether a string is a path and not YAML, which has several lines or a colon before a space.
func isPath(s string) bool {
	return s != "" && !strings.Contains(s, "\n") && !strings.Contains(s, ": ") && !strings.HasPrefix(s, "{")
}

// readManifests returns the text of a file, or of the YAML and JSON files in a directory.
func readManifests(path string) ([]byte, error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return os.ReadFile(path)
	}
	var texts [][]byte
	for _, e := range entries {
		if e.IsDir() || !slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(e.Name())) {
			continue
		}
		data, err := os.ReadFile(filepath.Join(path, e.Name()))
		if err != nil {
			return nil, err
		}
		texts = append(texts, data)
	}
	if len(texts) == 0 {
		return nil, fmt.Errorf("%s: found no .yaml, .yml or .json file", path)
	}
	return bytes.Join(texts, []byte("\n---\n")), nil
}
