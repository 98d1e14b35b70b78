package inputs

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

// source is a directory or a chart that a Flux or Argo CD object refers to. It includes the changes that Flux or Argo
// CD makes to the rendered objects.
type source struct {
	dir string
	// generated holds the objects of a source without a directory, such as the Applications of an ApplicationSet.
	generated []byte
	// release is set for a chart.
	release *Release
	// flat is set if the subdirectories of a plain directory are ignored.
	flat bool
	// skips reports whether a file of a plain directory is left out. It may be nil.
	skips func(path string) bool
	// edit is merged into the kustomization of the directory, or into one that lists its files.
	edit untyped.Fields
	// overlays are kustomizations without resources, which are applied in turn to a rendered chart.
	overlays []untyped.Fields
	// namespace is the default for objects that have no namespace.
	namespace string
	// variables is nil if none are substituted.
	variables *variables
	// artifactDirs are the directories that the source's Flux artifact contains. It is nil if the artifact is the whole
	// repository.
	artifactDirs []string
	// plugin is the name of an Argo CD plugin that is not run; kustomize is run instead.
	plugin string
}

// renderedSource is the result of rendering one directory or chart that a Flux or Argo CD object refers to.
type renderedSource struct {
	renderResult
	dir        string
	unresolved bool
	// undefined lists the Flux variables that the source uses, and that have no value or an unsupported form.
	undefined []string
	// files is set if the rendered objects are exactly the objects in these plain files. Findings then keep their
	// original line numbers.
	files []lang.Manifest
}

func (f *follower) render(from source) (p *renderedSource, err error) {
	p = &renderedSource{dir: from.dir, renderResult: renderResult{YAML: from.generated, Read: map[string]bool{}}}
	switch {
	case from.release != nil:
		p.Read[from.dir] = true
		p.YAML, err = f.renderChart(from.dir, *from.release)
	case from.dir == "":
	case kustomizationIn(from.dir) != "":
		err = f.addKustomization(p, from.dir, from.edit)
	default:
		err = f.addDirectory(p, from)
		from.overlays = []untyped.Fields{from.edit}
	}
	for _, overlay := range from.overlays {
		if err == nil && len(overlay) > 0 {
			err = f.applyOverlay(p, overlay)
		}
	}
	if err != nil {
		return nil, err
	}
	for _, file := range lists.SortedKeys(p.Read) {
		has := func(dir string) bool { return isBelow(filepath.ToSlash(file), filepath.ToSlash(dir)) }
		inside, ok := relativeInside(f.root, file)
		if ok && from.artifactDirs != nil && !slices.ContainsFunc(from.artifactDirs, has) {
			return nil, brokenError{fmt.Errorf("it needs %s, which its artifact does not have", inside)}
		}
	}
	if problems := manifest.Read(p.YAML).Errors; len(problems) > 0 {
		return nil, brokenError{errors.New(problems[0].Text)}
	}
	if from.plugin != "" {
		p.Skipped = append(p.Skipped, "the plugin "+from.plugin+" (kustomize is run instead)")
		p.unresolved = true
	}
	var out []byte
	for _, o := range objectsIn(p.YAML) {
		if meta := o.Map("metadata"); meta != nil && meta.Text("namespace") == "" && from.namespace != "" {
			meta["namespace"] = from.namespace
		}
		data, _ := yaml.Marshal(o) // it came from JSON
		if from.variables != nil {
			data = from.variables.substitute(o, data)
			p.unresolved = from.variables.unresolved
			p.undefined = from.variables.undefined
		}
		out = append(append(out, "---\n"...), data...)
		if len(out) > manifest.MaxBytes {
			return nil, manifest.ErrTooLarge
		}
	}
	p.YAML = out
	var written []untyped.Fields
	for _, m := range p.files {
		written = append(written, objectsIn(m.Data)...)
	}
	if written == nil || p.unresolved || !reflect.DeepEqual(written, objectsIn(out)) {
		p.files = nil
	}
	return p, nil
}

// addKustomization renders the kustomization in dir, and adds the resulting objects to p. It first merges extraFields
// into the kustomization.
func (f *follower) addKustomization(p *renderedSource, dir string, extraFields untyped.Fields) error {
	inside, _ := relativeInside(f.root, dir)
	for _, name := range extraFields.Texts("components") {
		if _, err := f.locate("", filepath.Join(inside, name)); err != nil {
			return err
		}
	}
	result, err := f.kustomize(dir, extraFields)
	if result == nil {
		return err
	}
	p.add(result)
	return nil
}

// addDirectory reads the manifest files in the directory from.dir, and adds their objects to the result p. The
// directory itself must be neither a chart nor a kustomization. Unless from.flat is set, subdirectories are read too,
// and those with a kustomization are rendered.
func (f *follower) addDirectory(p *renderedSource, from source) error {
	return filepath.WalkDir(from.dir, func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case len(p.YAML) > manifest.MaxBytes:
			return manifest.ErrTooLarge
		case e.IsDir() && path != from.dir && (from.flat || strings.HasPrefix(e.Name(), ".")):
			return fs.SkipDir
		case e.IsDir() && kustomizationIn(path) != "":
			return cmp.Or(f.addKustomization(p, path, nil), fs.SkipDir)
		case !e.IsDir() && from.skips != nil && from.skips(path):
			p.Read[realPath(path)] = true // it must not count as a stray manifest either
		case filepath.Ext(path) == ".jsonnet":
			return fmt.Errorf("%s needs Jsonnet", e.Name())
		case !e.IsDir() && isManifestName(path):
			if _, isInside := relativeInside(f.root, realPath(path)); !isInside {
				return fmt.Errorf("%s is a link to a file outside the repository", e.Name())
			}
			data, err := manifest.ReadFile(path)
			if err == nil {
				err = f.budget.SpendAliases(data)
			}
			if err == nil && hasObjects(data) {
				p.files = append(p.files, lang.Manifest{Name: filepath.ToSlash(f.shortPath(path)), Data: data})
				p.add(&renderResult{YAML: manifest.Text(data), Read: map[string]bool{realPath(path): true}})
			}
			return err
		}
		return nil
	})
}

func (p *renderedSource) add(more *renderResult) {
	p.YAML = append(append(p.YAML, "\n---\n"...), more.YAML...)
	p.Skipped = lists.Union(p.Skipped, more.Skipped...)
	p.Broken = p.Broken || more.Broken
	maps.Copy(p.Read, more.Read)
}

// applyOverlay transforms the rendered objects in p with the kustomization k. It runs kustomize with those objects as
// the only resources of k, and replaces them with the output. The paths in the field components of k are relative to
// p.dir.
func (f *follower) applyOverlay(p *renderedSource, k untyped.Fields) error {
	scratch, err := newTempDir()
	if err != nil {
		return err
	}
	defer removeTempDir(scratch)
	inside, _ := relativeInside(f.root, p.dir)
	components := k.Texts("components")
	for i, name := range components {
		path, err := f.locate("", filepath.Join(inside, name))
		if err != nil {
			return err
		}
		components[i], _ = filepath.Rel(scratch.Name(), path) // both are absolute
	}
	k["components"] = components
	k["resources"] = []string{"all.yaml"}
	data, _ := json.Marshal(k) // it came from JSON
	err = errors.Join(
		scratch.WriteFile("all.yaml", p.YAML, 0o600),
		scratch.WriteFile(kustomizationNames[0], data, 0o600),
	)
	if err != nil {
		return err
	}
	result, err := f.kustomize(scratch.Name(), nil)
	if result == nil {
		return err
	}
	p.YAML = nil
	p.add(result)
	return nil
}

// overlayOf returns a kustomization with the kustomize settings of a Flux or Argo CD object. The parameter from is the
// part of the object's spec that holds these settings. Only the fields that mean the same in a kustomization and may
// affect connections are copied, such as namespace and patches.
func overlayOf(from untyped.Fields) untyped.Fields {
	out := untyped.Fields{}
	for _, name := range []string{"namespace", "namePrefix", "nameSuffix", "commonLabels", "commonAnnotations",
		"replicas", "patches", "components"} {
		if from[name] != nil {
			out[name] = from[name]
		}
	}
	return out
}

// refuseFields returns an error if the object o sets any of the given unsupported fields. Each path has the dotted form
// "helm.fileParameters".
func refuseFields(o untyped.Fields, paths ...string) error {
	for _, path := range paths {
		names := strings.Split(path, ".")
		if o.Map(names[:len(names)-1]...)[names[len(names)-1]] != nil {
			return fmt.Errorf("its field %s is not supported; render it yourself", path)
		}
	}
	return nil
}

// addValuesFile reads a Helm values file, and adds its values to the Release *to. name is the file's path in the
// repository, and url is the repository's URL. If isOptional is set, a file that cannot be located is skipped without
// an error.
func (f *follower) addValuesFile(to *Release, url, name string, isOptional bool) error {
	path, err := f.locate(url, name)
	if err == nil {
		return f.addValues(to, path)
	} else if isOptional {
		return nil
	}
	return err
}

func (r *Release) addObject(values untyped.Fields) {
	if values != nil {
		data, _ := json.Marshal(values) // it came from JSON
		r.values = append(r.values, data)
	}
}
