package inputs

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

// Flux and Argo CD apply the manifests that their objects refer to. The follower renders the manifests that are in the
// same repository. Its output replaces what the directory walk produced from the same files.
//
//	object ─▶ flux.go, argo.go ─▶ []source ─▶ source.go ─▶ manifests, which may have more such objects

// maxReferences limits how many Flux and Argo CD objects have their manifests rendered. The limit is needed because
// those manifests may contain more such objects, without end.
const maxReferences = 2000

// reference is a Flux or Argo CD object that refers to manifests, such as a HelmRelease or an Application.
type reference struct {
	untyped.Fields
	id, namespace, file string
	// origin is the entry of Set.origins for the object's file, or "" if another reference produced the object.
	origin string
	// path is the object's spec.path or spec.source.path, or "".
	path string
	// cluster is the destination cluster; see destination. An object that names none inherits it from the reference
	// that applied the object.
	cluster string
	sources func(*follower, reference) ([]source, error)
}

var sourcesByKind = map[string]func(*follower, reference) ([]source, error){
	"Kustomization kustomize.toolkit.fluxcd.io": (*follower).fluxKustomizationSources,
	"HelmRelease helm.toolkit.fluxcd.io":        (*follower).helmReleaseSources,
	"Application argoproj.io":                   (*follower).applicationSources,
	"ApplicationSet argoproj.io":                (*follower).applicationSetSources,
}

// appliedManifest is a rendered manifest, together with the Flux or Argo CD object that applies it.
type appliedManifest struct {
	lang.Manifest
	by reference
}

// follower renders the manifests that Flux and Argo CD objects refer to, and adds them to a Set.
type follower struct {
	*Set
	// root is the top directory of the repository, and remotes has the repository names from its git remote URLs.
	root              string
	remotes           []string
	pending, followed []reference
	applied           []appliedManifest
	objects           map[string]untyped.Fields // by ID
	// covered is the set of real paths of the files and directories that references have read.
	covered map[string]bool
	// dirs are the directories that references name. owners maps each workload and Service to the ID of the reference
	// that creates it.
	dirs   []string
	owners map[[4]string]string
}

var mayRefer = regexp.MustCompile(`toolkit\.fluxcd\.io/|argoproj\.io/v`)

// followReferences renders the manifests that Flux and Argo CD objects refer to, and merges them into s.Files. It
// returns the root directory of the repository. It does nothing and returns "" if the input mentions no Flux or Argo CD
// API group, or if none of the command-line arguments is an existing path.
func (s *Set) followReferences(args []string) (root string, _ error) {
	f := &follower{Set: s, objects: map[string]untyped.Fields{}, covered: map[string]bool{},
		owners: map[[4]string]string{}}
	refers := func(m lang.Manifest) bool { return mayRefer.Match(m.Data) }
	if !slices.ContainsFunc(s.Files, refers) || !f.findRoot(args) {
		return "", nil
	}
	for _, m := range s.Files {
		f.index(m, s.origins[m.Name], "")
	}
	for len(f.pending) > 0 && len(s.Referred) < maxReferences {
		r := f.next()
		parts, err := f.renderReference(r)
		if err == nil {
			err = f.claimObjects(r, parts)
		}
		if isBroken(err) {
			s.broken[r.id] = s.displayError(err)
		}
		if err != nil {
			parts, err = nil, s.displayError(err)
		}
		s.Referred[r.id] = err
		f.followed = append(f.followed, r)
		if err != nil || slices.ContainsFunc(parts, func(p *renderedSource) bool { return p.Skipped != nil }) {
			f.recordUnreadFiles(r)
		}
		for _, p := range parts {
			if err := f.addPart(r, p); err != nil {
				return "", err
			}
		}
		f.pending = slices.DeleteFunc(f.pending, func(r reference) bool {
			_, done := s.Referred[r.id]
			return done || f.covered[r.origin]
		})
	}
	f.keepOneCluster()
	f.merge(args)
	for why, names := range s.skippedByReason {
		s.skippedByReason[why] = slices.DeleteFunc(names, func(name string) bool { return f.covered[realPath(name)] })
	}
	maps.Copy(s.used, f.covered)
	return f.root, nil
}

// findRoot sets f.root and f.remotes for the first existing path in args. It returns false if no such path exists. The
// root is the first of these that is available:
//   - The temporary copy of the git revision that is being read.
//   - Options.root.
//   - The top of the git work tree that contains the path.
//   - The path itself, or its directory if the path is a file.
func (f *follower) findRoot(args []string) bool {
	for _, arg := range args {
		info, err := os.Stat(arg)
		if err != nil {
			continue
		}
		f.root = realPath(arg)
		if !info.IsDir() {
			f.root = filepath.Dir(f.root)
		}
		if len(f.copies) > 0 {
			f.root = f.copies[0].root.Name()
		} else if f.options.root != "" {
			f.root = f.options.root
		} else if top, err := gitOutput(f.root, "rev-parse", "--show-toplevel"); err == nil {
			f.root = filepath.FromSlash(top)
		}
		remotes, _ := gitOutput(cmp.Or(f.workTreePath(f.root), f.root), "config", "--get-regexp", `^remote\..*\.url$`)
		for line := range strings.Lines(remotes) {
			f.remotes = append(f.remotes, repositoryName(line))
		}
		return true
	}
	return false
}

// repositoryName returns the last path element of a git URL, in lower case and without ".git". Forks and mirrors share
// this name.
func repositoryName(url string) string {
	url = strings.TrimSuffix(strings.TrimRight(strings.ToLower(url), "/\n"), ".git")
	return url[strings.LastIndexAny(url, "/: ")+1:]
}

func objectsIn(data []byte) (out []untyped.Fields) {
	for _, o := range manifest.Read(data).Objects {
		var fields untyped.Fields
		_ = json.Unmarshal(o.JSON, &fields) // package plan reports malformed objects
		out = append(out, fields)
	}
	return out
}

// index adds the objects in the manifest m to f.objects. It also appends to f.pending the Flux and Argo CD objects that
// refer to further manifests, so that those manifests get rendered.
//
// origin is the real path of the file, chart or kustomization that m comes from. It is "" if m was rendered for another
// Flux or Argo CD object. cluster is the destination cluster for the objects that name none.
func (f *follower) index(m lang.Manifest, origin, cluster string) {
	for _, o := range objectsIn(m.Data) {
		namespace := cmp.Or(o.Text("metadata", "namespace"), f.options.Release.Namespace, "default")
		id := o.Text("kind") + " " + namespace + "/" + o.Text("metadata", "name")
		group, _, _ := strings.Cut(o.Text("apiVersion"), "/")
		f.objects[id] = o
		if sources := sourcesByKind[o.Text("kind")+" "+group]; sources != nil {
			path := cmp.Or(o.Text("spec", "path"), o.Text("spec", "source", "path"))
			to := cmp.Or(destination(o), cluster)
			f.pending = append(f.pending, reference{o, id, namespace, m.Name, origin, path, to, sources})
		}
	}
}

// next returns the Flux or Argo CD object in f.pending that should be rendered next. The order matters because one
// pending object may still patch another. So next returns the first object that meets both of these conditions:
//
//   - It is not a HelmRelease. A kustomization at any path may patch a HelmRelease.
//   - Its file is not in a directory that another pending object deploys (spec.path or spec.source.path).
//
// If no object meets both, next returns the first pending object.
func (f *follower) next() reference {
	i := slices.IndexFunc(f.pending, func(r reference) bool {
		return r.Text("kind") != "HelmRelease" && !slices.ContainsFunc(f.pending, func(other reference) bool {
			return other.path != "" && other.id != r.id && isBelow(filepath.ToSlash(r.origin),
				filepath.ToSlash(filepath.Join(f.root, other.path)))
		})
	})
	return f.pending[max(i, 0)]
}

// renderReference renders every directory and chart that the Flux or Argo CD object r refers to. If any of them fails,
// it returns only the error. It also fails if another file defines the same object with a different spec.
func (f *follower) renderReference(r reference) (parts []*renderedSource, err error) {
	files := []string{r.file}
	for _, other := range f.pending {
		if other.id == r.id && !reflect.DeepEqual(other.Map("spec"), r.Map("spec")) {
			files = lists.Union(files, other.file)
		}
	}
	if len(files) > 1 {
		return nil, fmt.Errorf("the input has several environments; name one of them: %s", summarizeNames(files))
	}
	sources, err := r.sources(f, r)
	if err != nil {
		return nil, err
	}
	for _, from := range sources {
		p, err := f.render(from)
		if err != nil {
			return nil, err
		}
		parts = append(parts, p)
	}
	return parts, nil
}

// addPart appends the rendered manifests in p to f.applied, and records any problems with their rendering. p is the
// output of one directory or chart that the Flux or Argo CD object r refers to. If the manifests contain further Flux
// or Argo CD objects, addPart queues those for rendering.
func (f *follower) addPart(r reference, p *renderedSource) error {
	name := f.shortPath(cmp.Or(p.dir, r.id))
	for file := range p.Read {
		f.covered[file] = true
		if isChartOrKustomizationFile(filepath.ToSlash(file)) {
			f.covered[filepath.Dir(file)] = true
		}
	}
	isSame := func(failed Failure) bool { return realPath(failed.Name) == p.dir }
	if p.Skipped == nil { // the directory walk may have failed on this chart, because it lacked the values
		f.Failed = slices.DeleteFunc(f.Failed, isSame)
	} else if !slices.ContainsFunc(f.Failed, isSame) {
		skipped := fmt.Errorf("%s: %s", name, p.describeSkipped())
		f.Failed = append(f.Failed, Failure{name, skipped, true, p.namespaces()})
	}
	if p.Broken {
		f.broken[r.id] = f.displayError(errors.New(p.describeSkipped()))
	}
	for _, name := range p.undefined {
		f.Unread = append(f.Unread, finding.Finding{Check: finding.InputNotRead, Object: r.id, Key: name,
			Text: fmt.Sprintf("%s: the variable %s has no value, or a form that is not supported. Without a value, "+
				"Flux either fails or uses an empty text", r.id, name)})
	}
	if p.dir != "" {
		f.dirs = append(f.dirs, p.dir)
	}
	if p.files == nil {
		name = escape.Line(filepath.ToSlash(name) + " (rendered for " + r.id + ")")
		p.files = []lang.Manifest{{Name: name, Data: p.YAML}}
	}
	for _, m := range p.files {
		if err := f.budget.Spend(m.Data); err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
		f.applied = append(f.applied, appliedManifest{m, r})
		f.Unresolved[m.Name] = p.unresolved
		f.index(m, "", r.cluster)
	}
	return nil
}

func objectKey(o untyped.Fields) [4]string {
	return [4]string{o.Text("apiVersion"), o.Text("kind"), o.Text("metadata", "namespace"), o.Text("metadata", "name")}
}

// claimObjects records the Flux or Argo CD object r as the creator of the workloads and Services in the rendered parts.
// It fails if another such object already creates one of them, because one copy would hide changes to the other.
func (f *follower) claimObjects(r reference, parts []*renderedSource) error {
	var all []byte
	for _, p := range parts {
		all = append(all, p.YAML...)
	}
	objects := slices.DeleteFunc(objectsIn(all), func(o untyped.Fields) bool { return !isWorkloadOrService(o) })
	for _, o := range objects {
		if other := f.owners[objectKey(o)]; other != "" && other != r.id {
			return fmt.Errorf("%s and %s both create %s %s; if they are for different clusters, name only one of them",
				other, r.id, o.Text("kind"), o.Text("metadata", "name"))
		}
	}
	for _, o := range objects {
		f.owners[objectKey(o)] = r.id
	}
	return nil
}

// isReferred reports whether the given file belongs to a directory that a Flux or Argo CD object deploys. The file must
// be inside such a directory, and must have been read while such an object was rendered. So the result is false for the
// files of a kustomize base outside those directories.
func (f *follower) isReferred(file string) bool {
	return f.covered[file] && slices.ContainsFunc(f.dirs, func(dir string) bool {
		_, isInside := relativeInside(dir, file)
		return isInside
	})
}

// shortPath makes path relative to the working directory, if possible. A path in the temporary copy of a git revision
// is returned unchanged.
func (s *Set) shortPath(path string) string {
	if relative, err := filepath.Rel(realPath("."), path); err == nil && s.workTreePath(path) == "" {
		return relative
	}
	return path
}

// merge adds to f.Files the manifests that were rendered for Flux and Argo CD objects, and removes duplicates:
//
//   - It drops the entries of f.Files that were read directly from the same files.
//   - It drops the rendered objects from the output of any other kustomization that includes their files, such as one
//     that lists all applications.
//
// args are the command-line arguments. The manifests that they name directly are put last in f.Files, because the last
// definition of an object counts.
func (f *follower) merge(args []string) {
	applied := map[[4]string]bool{}
	var manifests []lang.Manifest
	for _, m := range f.applied {
		manifests = append(manifests, m.Manifest)
		for _, o := range objectsIn(m.Data) {
			applied[objectKey(o)] = true
		}
	}
	for _, m := range f.Files {
		origin := f.origins[m.Name]
		if _, err := os.Stat(filepath.Join(origin, "Chart.yaml")); err == nil && f.covered[origin] {
			f.Charts = max(f.Charts-1, 0) // the reference has its own values
		}
	}
	f.Files = slices.DeleteFunc(f.Files, func(m lang.Manifest) bool { return f.covered[f.origins[m.Name]] })
	for i, m := range f.Files {
		result := f.kustomized[f.origins[m.Name]]
		if result == nil || !slices.ContainsFunc(lists.SortedKeys(result.Read), f.isReferred) {
			continue
		}
		f.Files[i].Data = nil
		for _, o := range objectsIn(m.Data) {
			if data, _ := yaml.Marshal(o); !applied[objectKey(o)] { // it came from JSON
				f.Files[i].Data = append(append(f.Files[i].Data, "---\n"...), data...)
			}
		}
	}
	// The last object counts. A stray copy in a directory must not hide what is applied, but an argument may.
	var stray, named []lang.Manifest
	for _, m := range f.Files {
		if m.Name == StdinName || slices.Contains(args, filepath.FromSlash(cmp.Or(RenderedFrom(m.Name), m.Name))) {
			named = append(named, m)
		} else {
			stray = append(stray, m)
		}
	}
	f.Files = slices.Concat(stray, manifests, named)
}

// locate returns the absolute path, without symbolic links, of a file or directory in the repository. name is its path
// from the repository's root. url is the repository URL that a Flux or Argo CD object gives, or "" if there is none.
//
// locate fails if the file is missing or outside the root. It also fails if the git remotes are known, and url has
// another repository name than all of them.
func (f *follower) locate(url, name string) (string, error) {
	if url != "" && f.remotes != nil && !slices.Contains(f.remotes, repositoryName(url)) {
		return "", fmt.Errorf("its source is another repository, %s", repositoryName(url))
	}
	name = filepath.Join(".", name)
	if len(f.copies) > 0 && filepath.IsLocal(name) {
		if err := f.copies[0].ensure(filepath.ToSlash(name)); err != nil {
			return "", err
		}
	}
	path, err := filepath.EvalSymlinks(filepath.Join(f.root, name))
	if _, isInside := relativeInside(f.root, path); err != nil || !isInside {
		return "", brokenError{fmt.Errorf("the repository has no %s", name)}
	}
	return path, nil
}
