package manifest

import (
	"bytes"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
)

// partMarker begins the line that precedes each file in the result of ReadDirectory. The file's name follows it.
const partMarker = "--- # towtank/file: "

// ReadDirectory returns the YAML and JSON files directly inside the directory dir as one text, in the order of their
// names, as kubectl apply -f reads them. Parts separates them again. name is the directory's name in messages.
func ReadDirectory(dir, name string) ([]byte, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var joined []byte
	for _, e := range entries {
		if slices.Contains([]string{"Chart.yaml", "kustomization.yaml", "kustomization.yml"}, e.Name()) {
			return nil, fmt.Errorf("%s: found %s, allowed: plain manifests; render the directory into a file first",
				name, e.Name())
		}
		if e.IsDir() || !slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(e.Name())) {
			continue
		}
		data, err := ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		text := bytes.TrimSuffix(Text(data), []byte("\n"))
		joined = fmt.Appendf(joined, "%s%s\n%s\n", partMarker, path.Join(name, e.Name()), text)
		if len(joined) > MaxBytes {
			return nil, fmt.Errorf("%s: %w", name, ErrTooLarge)
		}
	}
	if joined == nil {
		return nil, fmt.Errorf("%s: found a directory without a .yaml, .yml or .json file", name)
	}
	return joined, nil
}

// Part is one file of manifests.
type Part struct {
	Name string
	Data []byte
}

// Parts returns the files of a result of ReadDirectory, so that messages can name a file and its line. Any other data
// is one Part with the given name.
func Parts(name string, data []byte) (parts []Part) {
	rest, isDirectory := bytes.CutPrefix(data, []byte(partMarker))
	if !isDirectory {
		return []Part{{name, data}}
	}
	for text := range bytes.SplitSeq(rest, []byte("\n"+partMarker)) {
		file, content, _ := bytes.Cut(text, []byte("\n"))
		parts = append(parts, Part{string(file), content})
	}
	return parts
}
