package inputs

import (
	"cmp"
	"errors"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/lib/manifest"
)

// Flux builds from artifacts, which may contain only a part of a repository.

// artifactOf looks up the ExternalArtifact that the Flux object r names in its sourceRef. It returns the
// ArtifactGenerator that produces the artifact, and the artifact's entry in that generator's spec.artifacts. Both
// results are nil if there is no such generator.
func (f *follower) artifactOf(r reference) (generator, artifact untyped.Fields) {
	ref := r.Map("spec", "sourceRef")
	for _, id := range lists.SortedKeys(f.objects) {
		if ref.Text("kind") != "ExternalArtifact" ||
			!strings.HasPrefix(id, "ArtifactGenerator "+cmp.Or(ref.Text("namespace"), r.namespace)+"/") {
			continue
		}
		for _, artifact := range f.objects[id].Maps("spec", "artifacts") {
			if artifact.Text("name") == ref.Text("name") {
				return f.objects[id], artifact
			}
		}
	}
	return nil, nil
}

// copyOfDirectory matches the "from" field of a copy step in a Flux ArtifactGenerator, if the step copies a whole
// directory. An example is @repo/apps/**.
var copyOfDirectory = regexp.MustCompile(`^@([^/]+)/((?:[^*?[{]+/)?)\*\*$`)

// resolveArtifactPath finds where artifactPath, a path inside a Flux artifact, is in the repository. generator is a
// Flux ArtifactGenerator, and artifact is the entry of its spec.artifacts that describes the artifact. The results are:
//
//   - ref: the entry of the generator's spec.sources from which the artifact copies its files.
//   - inside: the path in that source that corresponds to artifactPath.
//   - dirs: the directories on disk that the artifact copies.
//
// The artifact is never built; its files are read in the repository. So the function fails unless the artifact only
// copies whole directories of one source, and keeps their relative positions.
func (f *follower) resolveArtifactPath(generator, artifact untyped.Fields, artifactPath string) (
	ref untyped.Fields, inside string, dirs []string, err error,
) {
	var origins [][2]string // the alias of a source, and the directory in it that becomes the root
	for _, step := range artifact.Maps("copy") {
		from := copyOfDirectory.FindStringSubmatch(step.Text("from"))
		to := strings.TrimSuffix(path.Clean(strings.TrimPrefix(step.Text("to"), "@artifact")+"/"), "/") + "/"
		if from == nil || !strings.HasSuffix("/"+from[2], to) || step["exclude"] != nil || step["strategy"] != nil {
			origins = nil
			break
		}
		origins = lists.Union(origins, [2]string{from[1], strings.TrimSuffix("/"+from[2], to)})
		dirs = append(dirs, filepath.Join(f.root, from[2]))
	}
	for _, source := range generator.Maps("spec", "sources") {
		if len(origins) == 1 && source.Text("alias") == origins[0][0] {
			ref = maps.Clone(source)
			ref["namespace"] = cmp.Or(source.Text("namespace"), generator.Text("metadata", "namespace"))
			return ref, filepath.Join(".", origins[0][1], artifactPath), dirs, nil
		}
	}
	return nil, "", nil, errors.New("its ArtifactGenerator does more than copy directories of one source; render it " +
		"with flux build kustomization")
}

// sourceIgnore returns a predicate that reports whether the given Flux GitRepository excludes a file. The predicate
// uses the patterns in the .sourceignore file at the repository's root, and in spec.ignore.
func (f *follower) sourceIgnore(repository untyped.Fields) func(file string) bool {
	var text []byte
	if file, err := f.locate("", ".sourceignore"); err == nil {
		text, _ = manifest.ReadFile(file) // a directory has no patterns
	}
	patterns := strings.Split(string(text)+"\n"+repository.Text("spec", "ignore"), "\n")
	return func(file string) (ignored bool) {
		inside, _ := relativeInside(f.root, file)
		for _, pattern := range patterns {
			pattern, isException := strings.CutPrefix(strings.TrimSpace(pattern), "!")
			pattern = strings.TrimSuffix(pattern, "/")
			if pattern == "" || pattern[0] == '#' {
				continue
			} else if !strings.Contains(pattern, "/") {
				pattern = "**/" + pattern
			}
			steps := strings.Split(strings.TrimPrefix(pattern, "/"), "/")
			if matchesPathOrParent(steps, strings.Split(filepath.ToSlash(inside), "/")) {
				ignored = !isException
			}
		}
		return ignored
	}
}

// matchesPathOrParent reports whether a .gitignore pattern matches a path or one of its parent directories. The slices
// pattern and names hold the slash-separated elements of the pattern and of the path.
func matchesPathOrParent(pattern, names []string) bool {
	if len(pattern) == 0 || len(names) == 0 {
		return len(pattern) == 0
	}
	if pattern[0] == "**" {
		return matchesPathOrParent(pattern[1:], names) || matchesPathOrParent(pattern, names[1:])
	}
	matches, _ := path.Match(pattern[0], names[0]) // a malformed pattern matches nothing, as in git
	return matches && matchesPathOrParent(pattern[1:], names[1:])
}
