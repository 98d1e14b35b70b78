package inputs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/lists"
	"towtank/internal/try/plan"
)

// ReadFile removes from a kustomization what would have to be downloaded, and the files that it may not read.
func (r *renderer) ReadFile(path string) ([]byte, error) {
	data, err := r.readLimited(path)
	var k map[string]any
	if err != nil || !slices.Contains(kustomizations, filepath.Base(path)) || yaml.Unmarshal(data, &k) != nil {
		return data, err
	}
	var skipped []string
	for _, chart := range plan.Fields(k).Maps("helmCharts") {
		skipped = append(skipped, "the chart "+chart.Text("name")+" (which needs --enable-helm)")
	}
	delete(k, "helmCharts")
	for _, field := range []string{"resources", "bases", "components", "generators", "transformers", "validators"} {
		for _, name := range plan.Fields(k).Texts(field) {
			switch {
			case remoteName.MatchString(name) && !strings.Contains(name, "\n"):
				skipped = append(skipped, name)
			case isFileOutside(filepath.Dir(path), name):
				skipped = append(skipped, name+" (a file that is not in or below its directory)")
			default:
				continue
			}
			removeEntry(k, field, name)
		}
	}
	for _, generator := range plan.Fields(k).Maps("configMapGenerator") {
		for _, file := range generator.Texts("files") {
			if _, path, _ := strings.Cut(file, "="); remoteName.MatchString(file) || remoteName.MatchString(path) {
				skipped = append(skipped, file)
				removeEntry(generator, "files", file)
			}
		}
	}
	if skipped == nil {
		return data, nil
	}
	k["patches"] = r.targetPatches(filepath.Dir(path), k)
	k["resources"] = append([]any{}, plan.Fields(k).List("resources")...) // an empty kustomization is an error
	r.exiting.Lock()
	defer r.exiting.Unlock()
	r.skipped = lists.Union(r.skipped, skipped...)
	return yaml.Marshal(k)
}

func removeEntry(o plan.Fields, list, text string) {
	o[list] = slices.DeleteFunc(o.List(list), func(entry any) bool { return entry == text })
}

func isFileOutside(dir, name string) bool {
	info, err := os.Stat(filepath.Join(dir, name))
	_, isInside := within(dir, resolved(filepath.Join(dir, name)))
	return err == nil && !info.IsDir() && !isInside
}

// targetPatches gives each patch an explicit target. Without one, a patch for an object that was skipped is an error.
func (r *renderer) targetPatches(dir string, k plan.Fields) (out []plan.Fields) {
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
			target := plan.Fields{"kind": o.Text("kind"), "namespace": o.Text("metadata", "namespace"),
				"name": regexp.QuoteMeta(o.Text("metadata", "name"))}
			out = append(out, plan.Fields{"patch": string(data), "target": target, "options": patch["options"]})
		}
	}
	return out
}
