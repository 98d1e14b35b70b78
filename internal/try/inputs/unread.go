package inputs

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/lib/manifest"
)

// A comparison must report changes to files that may become manifests but were not read. This file finds such files
// below the arguments, and behind the references that were not fully rendered.

// configExtensions are the file extensions of manifests, of values, and of the languages that generate manifests.
var configExtensions = []string{".yaml", ".yml", ".json", ".jsonnet", ".libsonnet", ".cue", ".tpl", ".tmpl", ".gotmpl",
	".j2", ".ytt", ".dhall", ".pkl", ".tf", ".tfvars"}

// otherToolFiles matches the names of files that configure nothing in a cluster.
var otherToolFiles = regexp.MustCompile(`(?i)^(renovate|package(-lock)?|[jt]sconfig.*|mkdocs|taskfile|.*\.schema|` +
	`(docker-)?compose|pnpm-lock|artifacthub-.*|ct|cr)\.(json|ya?ml)$`)

func isConfigFile(name string) bool {
	return slices.Contains(configExtensions, strings.ToLower(filepath.Ext(name))) &&
		!otherToolFiles.MatchString(filepath.Base(name))
}

// walkConfiguration calls visit for each directory and configuration file at or below root. A configuration file is one
// that may produce manifests, such as YAML, Jsonnet or a template. Hidden entries and node_modules are skipped.
func walkConfiguration(root string, visit func(path string, isDir bool) error) {
	_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error { // other stages report errors
		name := filepath.Base(path)
		isHidden := path != root && (strings.HasPrefix(name, ".") || name == "node_modules")
		switch {
		case err != nil, isHidden && !e.IsDir():
		case isHidden:
			return fs.SkipDir
		case e.IsDir() || isConfigFile(path):
			return visit(path, e.IsDir())
		}
		return nil
	})
}

// findUnchecked adds to s.Unchecked the files that may produce manifests but were not read completely. When two
// versions of the input are compared, a change to such a file can then be reported. findUnchecked takes the files in
// s.unreadFiles, and searches for more in the directories that the command-line arguments args name. root is the
// repository's top directory, or "" if it is unknown.
func (s *Set) findUnchecked(args []string, root string) {
	var dirs []string
	for _, arg := range args {
		if info, err := os.Stat(arg); err == nil && info.IsDir() {
			dirs = append(dirs, realPath(arg))
		} else if err == nil && isChartOrKustomizationFile(filepath.ToSlash(arg)) {
			dirs = append(dirs, filepath.Dir(realPath(arg)))
		}
	}
	for _, dir := range dirs {
		walkConfiguration(dir, s.recordIfUnused)
	}
	for _, path := range lists.SortedKeys(s.unreadFiles) {
		data, err := manifest.ReadFile(path)
		if err == nil && len(data) == 0 {
			continue
		}
		// The key must be equal in two checkouts, so it is relative to an argument, or else to the root.
		key := path
		for _, dir := range append(dirs, root) {
			if inside, ok := relativeInside(dir, path); ok {
				key = inside
				break
			}
		}
		u := unchecked.Part{Key: "file " + key, Check: finding.InputNotRead, Object: s.unreadFiles[path],
			File: filepath.ToSlash(s.displayPaths(s.shortPath(path))), Line: 1, Content: string(data) + "\n"}
		if err != nil {
			u.Content = s.displayPaths(err.Error())
		}
		u.Why = u.File + " was not read"
		if u.Object != "" {
			u.Why = u.File + " belongs to " + u.Object + ", which was not read completely"
		}
		s.Unchecked = append(s.Unchecked, u)
	}
}

// mayHaveValues matches the names of files and directories in a Helm chart that may hold values for other environments.
// standardChartFiles matches the chart's standard files, which the caller must exclude from those matches.
var (
	mayHaveValues      = regexp.MustCompile(`values|^(envs?|environments?|overrides|stages|clusters|[^.].*\.ya?ml)$`)
	standardChartFiles = regexp.MustCompile(`^(values|Chart|requirements)\.yaml$`)
)

// recordIfUnused adds the file at path to s.unreadFiles if the file was not read as part of the input. It is a callback
// for walkConfiguration. If path is the directory of a Helm chart that was rendered, it looks there only for additional
// values files, such as values-prod.yaml. It ignores those too if the user has passed a values file.
func (s *Set) recordIfUnused(path string, isDir bool) error {
	switch _, known := s.unreadFiles[path]; {
	case isDir && s.used[path] && isChart(path):
		entries, _ := os.ReadDir(path) // Helm has read it
		for _, entry := range entries {
			if name := entry.Name(); mayHaveValues.MatchString(name) && !standardChartFiles.MatchString(name) &&
				s.options.ValueFiles == nil {
				walkConfiguration(filepath.Join(path, name), s.recordIfUnused)
			}
		}
		return fs.SkipDir
	case !isDir && !known && !s.used[realPath(path)]:
		s.unreadFiles[path] = ""
	}
	return nil
}

// recordUnreadFiles marks as unread the configuration files at the paths that the Flux or Argo CD object r names, and
// the files that these include. It adds them to f.unreadFiles. It is called if the manifests that r refers to were not
// rendered, or were rendered only in part.
func (f *follower) recordUnreadFiles(r reference) {
	seen := map[string]bool{f.root: true} // every repository has a root, so that path says nothing
	var note func(name string)
	note = func(name string) {
		if i := strings.IndexAny(name, "{*?["); i >= 0 {
			name = filepath.Dir(name[:i] + "_")
		}
		if filepath.Join(".", name) == "." {
			return
		}
		path, err := f.locate("", name)
		if err != nil || seen[path] {
			return
		}
		seen[path] = true
		walkConfiguration(path, func(file string, isDir bool) error {
			if isDir {
				return nil
			}
			f.unreadFiles[file] = cmp.Or(f.unreadFiles[file], r.id)
			if inside, _ := relativeInside(f.root, file); isChartOrKustomizationFile(filepath.ToSlash(file)) {
				data, _ := manifest.ReadFile(file) // findUnchecked keeps the error
				for _, other := range includedBy(data) {
					note(filepath.Join(inside, "..", other))
				}
				for _, d := range dependenciesIn(data) {
					note(filepath.Join(inside, "..", d.directory()))
				}
			}
			return nil
		})
	}
	eachPath(r.Map("spec"), "", note)
	if _, artifact := f.artifactOf(r); artifact != nil {
		eachPath(artifact, "", note)
	}
}

// eachPath searches the Flux or Argo CD spec o recursively for fields that may hold a path, such as "path", "chart" and
// "valueFiles". It calls visit twice for each value: once with the value itself, and once with the value joined to the
// nearest enclosing "path" field. If there is no such field, baseDir is used. It may also call visit with "".
func eachPath(o untyped.Fields, baseDir string, visit func(name string)) {
	baseDir = cmp.Or(o.Text("path"), baseDir)
	for _, key := range lists.SortedKeys(o) {
		switch key {
		case "path", "chart", "valueFiles", "valuesFiles", "components", "from":
			for _, name := range append(o.Texts(key), o.Text(key)) {
				if strings.HasPrefix(name, "$") || strings.HasPrefix(name, "@") { // the alias of a source
					_, name, _ = strings.Cut(name, "/")
				}
				visit(name)
				if name != "" {
					visit(filepath.Join(baseDir, name))
				}
			}
		case "values", "valuesObject", "patches", "postRenderers", "ignoreDifferences":
			continue
		}
		for _, inner := range append(o.Maps(key), o.Map(key)) {
			if inner != nil {
				eachPath(inner, baseDir, visit)
			}
		}
	}
}
