package inputs

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/lib/manifest"
)

// ReadFile reads a file for kustomize. A kustomization file is rewritten, so that as much as possible can be rendered:
//   - The fields in r.edit are merged into the top-level kustomization.
//   - Each entry of helmCharts is replaced by its rendered objects.
//   - Entries are removed if they are remote, missing or malformed, or are files outside the kustomization's directory.
func (r *renderer) ReadFile(path string) ([]byte, error) {
	if data, ok := r.inflated[path]; ok {
		return data, nil
	}
	data, err := r.readLimited(path)
	var k untyped.Fields
	if err != nil || !slices.Contains(kustomizationNames, filepath.Base(path)) || yaml.Unmarshal(data, &k) != nil {
		return data, err
	}
	var skipped []string
	dir := filepath.Dir(path)
	broken := false
	isEdited := dir == r.root && len(r.edit) > 0
	if isEdited {
		k = applyEdit(k, r.edit)
	}
	skip := func(what string, why error) {
		skipped = append(skipped, fmt.Sprintf("%s (%v)", what, why))
		broken = broken || isBroken(why)
	}
	for _, field := range []string{"resources", "bases", "components", "generators", "transformers", "validators"} {
		for _, name := range k.Texts(field) {
			if err := r.checkEntry(dir, name); err != nil {
				skip(name, err)
				removeEntry(k, field, name)
			}
		}
	}
	charts := k.Maps("helmCharts")
	for i, chart := range charts {
		if chart == nil {
			return data, nil // kustomize reports it
		}
		objects, err := r.inflate(dir, k, chart)
		if err != nil {
			skip("helmCharts", err)
			continue
		}
		name := fmt.Sprintf("helmCharts[%d]", i)
		r.inflated[filepath.Join(dir, name)] = objects
		k["resources"] = append(k.List("resources"), name)
	}
	delete(k, "helmCharts")
	for _, generator := range k.Maps("configMapGenerator") {
		for _, file := range generator.Texts("files") {
			if _, path, _ := strings.Cut(file, "="); remoteName.MatchString(file) || remoteName.MatchString(path) {
				skip(file, errRemote)
				removeEntry(generator, "files", file)
			}
		}
	}
	r.mu.Lock()
	r.skipped = lists.Union(r.skipped, skipped...)
	r.broken = r.broken || broken
	r.mu.Unlock()
	if skipped != nil {
		k["patches"] = r.targetPatches(dir, k)
		k["resources"] = append([]any{}, k.List("resources")...) // an empty kustomization is an error
	} else if charts == nil && !isEdited {
		return data, nil
	}
	return yaml.Marshal(k)
}

// applyEdit merges extraFields into the kustomization k, as Flux and Argo CD do, and returns the result. Lists are
// appended to, maps are merged, and other fields are replaced. The maps in k are modified in place.
func applyEdit(k, extraFields untyped.Fields) untyped.Fields {
	out := untyped.Fields{}
	maps.Copy(out, k)
	for name, value := range extraFields {
		switch has := k.Map(name); {
		case value == nil:
		case extraFields.List(name) != nil:
			out[name] = append(k.List(name), extraFields.List(name)...)
		case has != nil:
			maps.Copy(has, extraFields.Map(name))
		default:
			out[name] = value
		}
	}
	return out
}

// IsVirtual reports whether path names an in-memory file that holds the rendered objects of a helmCharts entry.
func (r *renderer) IsVirtual(path string) bool {
	_, ok := r.inflated[path]
	return ok
}

var errRemote = errors.New(nothingFetched)

// checkEntry checks one entry of the kustomization in dir, such as an element of its resources. It returns the reason
// why the entry must be skipped, or nil if the entry can stay.
func (r *renderer) checkEntry(dir, name string) error {
	path := filepath.Join(dir, name)
	switch info, err := os.Stat(path); {
	case strings.ContainsAny(name, "{\n") || filepath.IsAbs(name): // an inline object, or left to kustomize
		return nil
	case remoteName.MatchString(name):
		return errRemote
	case isFileOutside(dir, name):
		return errors.New("a file that is not in or below its directory")
	case err != nil:
		return brokenError{err}
	case info.IsDir():
		return nil
	}
	data, _ := manifest.ReadFile(path) // kustomize reports the error
	problems := manifest.Read(data).Errors
	if len(problems) == 0 || slices.ContainsFunc(problems, func(p manifest.Problem) bool { return p.Limit }) {
		return nil
	}
	if linked.Parses(data) {
		return nil
	}
	return brokenError{fmt.Errorf("%s:%d: %s", path, problems[0].Line, problems[0].Text)}
}

// namespaces returns the namespaces of the rendered objects. Callers assume that the kustomization entries which could
// not be rendered use the same namespaces. The result is nil, meaning unknown, in two cases:
//   - A Service, or an object with a spec.template, has no namespace.
//   - No object is a Namespace or has a namespace.
func (r *renderResult) namespaces() (out []string) {
	for _, o := range objectsIn(r.YAML) {
		namespace := o.Text("metadata", "namespace")
		if o.Text("kind") == "Namespace" {
			namespace = o.Text("metadata", "name")
		}
		if namespace == "" && (o.Map("spec", "template") != nil || o.Text("kind") == "Service") {
			return nil
		} else if namespace != "" {
			out = lists.Union(out, namespace)
		}
	}
	return out
}

func removeEntry(o untyped.Fields, list, text string) {
	o[list] = slices.DeleteFunc(o.List(list), func(entry any) bool { return entry == text })
}

func isFileOutside(dir, name string) bool {
	info, err := os.Stat(filepath.Join(dir, name))
	_, isInside := relativeInside(dir, realPath(filepath.Join(dir, name)))
	return err == nil && !info.IsDir() && !isInside
}

// targetPatches returns the patches of the kustomization k. It gives an explicit target to each strategic merge patch
// that has none. Without a target, kustomize would fail on a patch for an object that could not be rendered.
func (r *renderer) targetPatches(dir string, k untyped.Fields) (out []untyped.Fields) {
	for _, patch := range k.Maps("patches") {
		text := []byte(patch.Text("patch"))
		if name := patch.Text("path"); name != "" && !isFileOutside(dir, name) {
			text, _ = r.readLimited(filepath.Join(dir, name)) // kustomize reports the error
		}
		objects := objectsIn(text)
		if patch["target"] != nil || len(objects) == 0 || objects[0] == nil {
			out = append(out, patch)
			continue
		}
		for _, o := range objects {
			data, _ := yaml.Marshal(o) // it came from JSON
			target := untyped.Fields{"kind": o.Text("kind"), "namespace": o.Text("metadata", "namespace"),
				"name": regexp.QuoteMeta(o.Text("metadata", "name"))}
			out = append(out, untyped.Fields{"patch": string(data), "target": target, "options": patch["options"]})
		}
	}
	return out
}
