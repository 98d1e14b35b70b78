package inputs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

var kustomizationNames = []string{"kustomization.yaml", "kustomization.yml", "Kustomization"}

// kustomizationIn returns the path of the kustomization file in dir, or "" if there is none.
func kustomizationIn(dir string) string {
	for _, name := range kustomizationNames {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return filepath.Join(dir, name)
		}
	}
	return ""
}

// readKustomization renders the kustomization in dir, and adds the output to s.Files.
func (s *Set) readKustomization(dir string) error {
	result, err := s.kustomize(dir, nil)
	if err != nil {
		if err = fmt.Errorf("%s: %w", dir, err); s.workTreePath(dir) == "" {
			err = fmt.Errorf("%w\nwhat kubectl makes of it is read, too: kubectl kustomize %s | towtank try -", err,
				escape.Word(dir))
		}
		if err := s.fail(dir, err); err != nil || result == nil || len(result.YAML) == 0 {
			return err
		}
		s.Failed[len(s.Failed)-1].Namespaces = result.namespaces()
	}
	s.recordUnlisted(result.Read)
	return s.add(dir+Rendered, result.YAML)
}

// kustomize renders the kustomization in dir, like kubectl kustomize. It first merges extraFields, which may be nil,
// into the kustomization. Remote resources are not fetched, and plugins are not run. If some entries of the
// kustomization had to be skipped, it returns both the partial result and an error.
func (s *Set) kustomize(dir string, extraFields untyped.Fields) (*renderResult, error) {
	absolute := realPath(dir) // kustomize treats some relative paths as git URLs
	result := s.kustomized[absolute]
	if result == nil || len(extraFields) > 0 {
		var err error
		for _, name := range append(extraFields.Texts("components"), ".") {
			_, tooMany := (&includeCounter{countByPath: map[string]int{}}).count(filepath.Join(dir, name))
			err = cmp.Or(err, tooMany)
		}
		if err == nil {
			result, err = s.runRenderer(absolute, extraFields)
		}
		if err != nil {
			return nil, err
		}
		maps.Copy(s.used, result.Read)
		if len(extraFields) == 0 {
			s.kustomized[absolute] = result
		}
	}
	if result.Skipped != nil {
		return result, errors.New(result.describeSkipped())
	}
	return result, nil
}

// includedBy returns the entries of a kustomization that may be other kustomizations.
func includedBy(kustomization []byte) []string {
	var k struct{ Resources, Bases, Components, Generators, Transformers, Validators []string }
	for _, o := range manifest.Read(kustomization).Objects {
		_ = yaml.Unmarshal(o.JSON, &k) // kustomize reports any error
		break
	}
	all := slices.Concat(k.Resources, k.Bases, k.Components, k.Generators, k.Transformers, k.Validators)
	return slices.DeleteFunc(all, func(name string) bool { return strings.Contains(name, "\n") }) // inline objects
}

// maxIncluded limits the total number of objects and kustomizations that one kustomization includes. A file that is
// included twice counts twice. Kustomize's running time grows with the square of this number.
const maxIncluded = 10_000

const nothingFetched = "nothing is fetched here"

// remoteName matches the common forms of remote URLs in a kustomization. Resources that match are skipped, because
// nothing is fetched. A remote resource in any other form is not fetched either, but causes an error.
var remoteName = regexp.MustCompile(`(?i)^(git::|[a-z][a-z0-9+]*://|[\w.-]+@[\w.-]+[:/]|github\.com[:/])`)

// includeCounter counts the objects and kustomizations that a kustomization includes.
type includeCounter struct {
	countByPath map[string]int // by file or directory
	budget      manifest.Budget
}

// count returns the number of objects and kustomizations that the file or kustomization at path includes, without
// rendering anything. It fails if a kustomization includes more than maxIncluded. Missing files and cycles are left for
// kustomize to report.
func (c *includeCounter) count(path string) (int, error) {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	if n, ok := c.countByPath[path]; ok {
		return n, nil
	}
	c.countByPath[path] = 1
	file := cmp.Or(kustomizationIn(path), path)
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		return 1, nil
	}
	data, err := manifest.ReadFile(file)
	if err != nil {
		return 0, err
	}
	if err := c.budget.Spend(data); err != nil {
		return 0, fmt.Errorf("%s: %w", file, err)
	}
	if file == path {
		c.countByPath[path] = max(1, len(manifest.Read(data).Objects))
		return c.countByPath[path], nil
	}
	n := 1
	for _, name := range includedBy(data) {
		more, err := c.count(filepath.Join(path, name))
		if err != nil {
			return 0, err
		}
		n += more
		if n > maxIncluded {
			return 0, fmt.Errorf("%s: with %s it includes %d objects and kustomizations, allowed: at most %d", file,
				name, n, maxIncluded)
		}
	}
	c.countByPath[path] = n
	return n, nil
}

// recordUnlisted records as skipped the manifest files that no kustomization lists. It searches the directory of each
// kustomization that was rendered, including subdirectories. The map read is the set of paths that kustomize has read.
func (s *Set) recordUnlisted(read map[string]bool) {
	here, _ := os.Getwd()
	for _, file := range slices.Sorted(maps.Keys(read)) {
		if !read[file] || !slices.Contains(kustomizationNames, filepath.Base(file)) {
			continue
		}
		root := filepath.Dir(file)
		// errors are ignored, because the result is only informative
		_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			name, _ := filepath.Rel(here, path)
			if s.workTreePath(path) != "" {
				name = path
			}
			switch {
			case err != nil || path == root:
			case e.IsDir() && (strings.HasPrefix(e.Name(), ".") || read[kustomizationIn(path)] || read[path]):
				return fs.SkipDir
			case !e.IsDir() && isManifestName(path) && !read[path]:
				s.skip(cmp.Or(name, path), "its kustomization does not list it")
			}
			return nil
		})
	}
}

// readOverlays renders the top-level kustomizations among dirs. It skips components, and kustomizations that another
// one in dirs includes. It fails if two kustomizations include the same base, because they are then alternatives and
// the user must choose one.
func (s *Set) readOverlays(dirs []string) error {
	usedBy := map[string]string{}
	var tops []string
	for _, dir := range dirs {
		var k struct {
			Kind                         string
			Resources, Bases, Components []string
		}
		data, err := manifest.ReadFile(kustomizationIn(dir))
		if err != nil {
			return err
		}
		for _, o := range manifest.Read(data).Objects {
			_ = yaml.Unmarshal(o.JSON, &k) // kustomize reports any error
		}
		for _, name := range slices.Concat(k.Resources, k.Bases, k.Components) {
			path := filepath.Join(dir, name)
			if other := usedBy[path]; other != "" && other != dir && !slices.Contains(k.Components, name) {
				return fmt.Errorf("%s and %s both build on %s: name one of them", other, dir, path)
			}
			usedBy[path] = dir
		}
		if k.Kind != "Component" {
			tops = append(tops, dir)
		}
	}
	// A plain file that a kustomization lists is part of its output, so do not keep it separately.
	files := s.Files[:0]
	for _, f := range s.Files {
		if usedBy[filepath.FromSlash(f.Name)] == "" {
			files = append(files, f)
		}
	}
	s.Files = files
	for _, dir := range dirs {
		switch {
		case usedBy[dir] != "":
		case !slices.Contains(tops, dir):
			s.skip(dir, "a component that no kustomization uses")
		default:
			if err := s.readKustomization(dir); err != nil {
				return err
			}
		}
	}
	// A chart in helmCharts counts only with the values that it gets there.
	for _, dir := range tops {
		if result := s.kustomized[realPath(dir)]; result != nil {
			s.dropCharts(result.Read)
		}
	}
	return nil
}

// dropCharts removes the charts at the given paths from s.Files and s.Failed. It is called for charts that a
// kustomization has rendered with its own values.
func (s *Set) dropCharts(paths map[string]bool) {
	before := len(s.Files) + len(s.Failed)
	isDropped := func(path string) bool { return paths[path] && isChart(path) }
	s.Files = slices.DeleteFunc(s.Files, func(m lang.Manifest) bool { return isDropped(s.origins[m.Name]) })
	s.Failed = slices.DeleteFunc(s.Failed, func(f Failure) bool { return isDropped(realPath(f.Name)) })
	s.Charts = max(0, s.Charts-before+len(s.Files)+len(s.Failed))
}
