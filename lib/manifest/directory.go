package manifest

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// partMarker begins the line that precedes each file in the result of ReadDirectory. The file's name follows it. A name
// that ends with a slash stands for a subdirectory whose manifests were not read.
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
		if e.IsDir() || !isManifestName(e.Name()) {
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
	for _, sub := range subdirectoriesWithManifests(dir) {
		joined = fmt.Appendf(joined, "%s%s/\n", partMarker, path.Join(name, sub))
	}
	return joined, nil
}

func isManifestName(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name))
}

// subdirectoriesWithManifests returns the paths, relative to dir, of the directories at any depth that have a manifest.
// It omits hidden and unreadable directories.
func subdirectoriesWithManifests(dir string) (found []string) {
	_ = fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		parent := path.Dir(name)
		switch {
		case err != nil || name == ".":
		case e.IsDir() && strings.HasPrefix(e.Name(), "."):
			return fs.SkipDir
		case !e.IsDir() && parent != "." && isManifestName(name) && !slices.Contains(found, parent):
			found = append(found, parent)
		}
		return nil
	})
	return found
}

// Part is one file of manifests.
type Part struct {
	Name string
	Data []byte
}

// Parts returns the files of a result of ReadDirectory, so that messages can name a file and its line. Any other data
// is one Part with the given name.
func Parts(name string, data []byte) []Part {
	return slices.DeleteFunc(split(name, data), Part.isSkipped)
}

// SkippedDirectories returns the subdirectories with manifests that a result of ReadDirectory lacks.
func SkippedDirectories(data []byte) (names []string) {
	for _, p := range split("", data) {
		if p.isSkipped() {
			names = append(names, path.Clean(p.Name))
		}
	}
	return names
}

func (p Part) isSkipped() bool { return strings.HasSuffix(p.Name, "/") && len(p.Data) == 0 }

func split(name string, data []byte) (parts []Part) {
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
