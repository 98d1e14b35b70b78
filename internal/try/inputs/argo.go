package inputs

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/lib/manifest"
)

func (f *follower) applicationSources(r reference) (out []source, err error) {
	all := r.Maps("spec", "sources")
	if all == nil {
		all = []untyped.Fields{r.Map("spec", "source")}
	}
	for _, s := range all {
		from := source{namespace: r.Text("spec", "destination", "namespace")}
		switch {
		case s.Text("chart") != "":
			url := s.Text("repoURL")
			if url != "" && !strings.Contains(url, "://") {
				url = "oci://" + url
			}
			from.dir, err = f.findChart(remoteChart{url, s.Text("chart"), s.Text("targetRevision")})
		case s.Text("path") != "":
			if from.dir, err = f.locate(s.Text("repoURL"), s.Text("path")); err == nil {
				s, err = f.applySourceOverrides(s, r.Text("metadata", "name"))
			}
		case s.Text("ref") != "": // this source only provides values files
			continue
		default:
			err = errors.New("its source has neither a path nor a chart")
		}
		from.flat, from.edit = s.Map("directory")["recurse"] != true, overlayOf(s.Map("kustomize"))
		for _, replicas := range from.edit.Maps("replicas") {
			if count, err := strconv.Atoi(replicas.Text("count")); err == nil { // Argo CD also accepts a string
				replicas["count"] = count
			}
		}
		// Such plugins mostly exist to pass an option, as in kustomize build --enable-helm.
		if name := s.Text("plugin", "name"); strings.Contains(name, "kustomize") && kustomizationIn(from.dir) != "" {
			from.plugin = name
		} else {
			err = cmp.Or(err, refuseFields(s, "plugin"))
		}
		err = cmp.Or(err, refuseFields(s, "directory.include", "directory.exclude", "helm.fileParameters",
			"kustomize.labelWithoutSelector"))
		if err == nil && (s.Text("chart") != "" || isChart(from.dir)) {
			name := cmp.Or(s.Text("helm", "releaseName"), r.Text("metadata", "name"))
			from.release = &Release{Name: name, Namespace: cmp.Or(s.Text("helm", "namespace"), from.namespace)}
			err = f.addArgoValues(from.release, r, s, all)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, from)
	}
	return out, nil
}

// addArgoValues adds the Helm values, parameters and flags of an Argo CD source to the Release *to. s is that source,
// and r is its Application. The slice sources has all sources of the Application, because a values file may come from
// another source.
func (f *follower) addArgoValues(to *Release, r reference, s untyped.Fields, sources []untyped.Fields) error {
	helm := s.Map("helm")
	for _, file := range helm.Texts("valueFiles") {
		of := s
		for _, other := range sources {
			if rest, ok := strings.CutPrefix(file, "$"+other.Text("ref")+"/"); ok {
				of = other
				file = "/" + rest
			}
		}
		if of.Text("chart") != "" {
			return refuseFields(s, "helm.valueFiles")
		}
		file, err := withBuildEnvironment(file, r, s)
		if err != nil {
			return err
		}
		if !strings.HasPrefix(file, "/") {
			file = filepath.Join(s.Text("path"), file)
		}
		if err := f.addValuesFile(to, of.Text("repoURL"), file, helm["ignoreMissingValueFiles"] == true); err != nil {
			return err
		}
	}
	to.addObject(helm.Map("valuesObject"))
	if helm["valuesObject"] == nil {
		to.values = append(to.values, []byte(helm.Text("values")))
	}
	for _, p := range helm.Maps("parameters") {
		value, err := withBuildEnvironment(p.Text("value"), r, s)
		if err != nil {
			return err
		}
		if !strings.HasPrefix(value, "{") || !strings.HasSuffix(value, "}") { // a list
			value = strings.ReplaceAll(strings.ReplaceAll(value, `\,`, ","), ",", `\,`)
		}
		if p["forceString"] == true {
			to.flags = append(to.flags, "--set-string="+p.Text("name")+"="+value)
		} else {
			to.Set = append(to.Set, p.Text("name")+"="+value)
		}
	}
	for _, version := range helm.Texts("apiVersions") {
		to.flags = append(to.flags, "--api-versions="+version)
	}
	if version := helm.Text("kubeVersion"); version != "" {
		to.flags = append(to.flags, "--kube-version="+version)
	}
	return nil
}

// applySourceOverrides returns the Argo CD source s, patched with the override files in the source's directory. It
// applies .argocd-source.yaml first, and then .argocd-source-APPLICATION.yaml. Missing files are skipped.
func (f *follower) applySourceOverrides(s untyped.Fields, application string) (untyped.Fields, error) {
	for _, name := range []string{".argocd-source.yaml", ".argocd-source-" + application + ".yaml"} {
		file, err := f.locate("", filepath.Join(s.Text("path"), name))
		if err != nil {
			continue
		}
		data, err := manifest.ReadFile(file)
		if problems := manifest.Read(data).Errors; err == nil && len(problems) > 0 {
			err = brokenError{fmt.Errorf("%s:%d: %s", f.shortPath(file), problems[0].Line, problems[0].Text)}
		}
		if err != nil {
			return s, err
		}
		for _, patch := range objectsIn(data) {
			for _, fixed := range []string{"repoURL", "path", "chart", "targetRevision"} {
				delete(patch, fixed)
			}
			s = mergePatch(s, patch)
		}
	}
	return s, nil
}

// mergePatch returns a copy of o with patch merged into it recursively, like a JSON merge patch (RFC 7386). A null in
// patch is stored as nil.
func mergePatch(o, patch untyped.Fields) map[string]any {
	out := map[string]any{}
	maps.Copy(out, o)
	for name, value := range patch {
		out[name] = value
		if patch.Map(name) != nil {
			out[name] = mergePatch(o.Map(name), patch.Map(name))
		}
	}
	return out
}

// withBuildEnvironment expands Argo CD's build environment variables, such as $ARGOCD_APP_NAME, in text. The values
// come from the Application r and its source s. The commit hash is a fixed placeholder, so that two versions of the
// input get the same value. It fails on $KUBE_VERSION and $KUBE_API_VERSIONS, whose values are not known.
func withBuildEnvironment(text string, r reference, s untyped.Fields) (_ string, err error) {
	commit := strings.Repeat("a", 40)
	known := map[string]string{"NAME": r.Text("metadata", "name"), "PROJECT_NAME": r.Text("spec", "project"),
		"NAMESPACE": r.Text("spec", "destination", "namespace"), "SOURCE_PATH": s.Text("path"),
		"SOURCE_REPO_URL": s.Text("repoURL"), "SOURCE_TARGET_REVISION": s.Text("targetRevision"),
		"REVISION": commit, "REVISION_SHORT": commit[:7], "REVISION_SHORT_8": commit[:8]}
	text = os.Expand(text, func(name string) string {
		switch rest, isOfApplication := strings.CutPrefix(name, "ARGOCD_APP_"); {
		case isOfApplication:
			return known[rest]
		case name == "$":
			return name
		case name == "KUBE_VERSION", name == "KUBE_API_VERSIONS":
			err = fmt.Errorf("the value of $%s is not known; render it with argocd app manifests", name)
		}
		return ""
	})
	return text, err
}

var (
	placeholder             = regexp.MustCompile(`\{\{\s*\.?(.*?)\s*\}\}`)
	errUnsupportedGenerator = errors.New("only plain parameters of lists and git directories are supported; " +
		"render its Applications with argocd appset generate")
)

// applicationSetSources generates the Applications of the Argo CD ApplicationSet r. The returned slice has one element,
// whose field generated holds the manifests of all these Applications. Only list generators and git directory
// generators are supported.
func (f *follower) applicationSetSources(r reference) ([]source, error) {
	from := source{namespace: r.namespace}
	template, _ := json.Marshal(untyped.Fields{"apiVersion": r.Text("apiVersion"), "kind": "Application",
		"metadata": untyped.Fields{"name": r.Text("spec", "template", "metadata", "name")},
		"spec":     r.Map("spec", "template", "spec")}) // it came from JSON
	for _, g := range r.Maps("spec", "generators") {
		elements, err := f.gitDirectoryParameters(g.Map("git"))
		elements = append(elements, g.Maps("list", "elements")...)
		if elements == nil {
			err = cmp.Or(err, errUnsupportedGenerator)
		}
		size := len(from.generated)
		for _, parameters := range elements {
			size += len(template)
			text := placeholder.ReplaceAllFunc(template, func(found []byte) []byte {
				value, ok := parameters[string(placeholder.FindSubmatch(found)[1])].(string)
				size += len(value)
				if !ok || size > manifest.MaxAliasBytes {
					err = errUnsupportedGenerator
					return nil
				}
				quoted, _ := json.Marshal(value)
				return quoted[1 : len(quoted)-1]
			})
			if size > manifest.MaxAliasBytes {
				return nil, fmt.Errorf("its Applications have more than %d MiB", manifest.MaxAliasBytes>>20)
			}
			from.generated = append(append(from.generated, "\n---\n"...), text...)
		}
		if err = cmp.Or(err, refuseFields(g, "selector", "list.template", "git.template")); err != nil {
			return nil, err
		}
	}
	return []source{from}, refuseFields(r.Fields, "spec.templatePatch")
}

// gitDirectoryParameters returns the template parameters for each directory that an ApplicationSet's git generator
// matches.
func (f *follower) gitDirectoryParameters(generator untyped.Fields) (out []untyped.Fields, err error) {
	excluded := map[string]bool{}
	for _, d := range generator.Maps("directories") {
		pattern := d.Text("path")
		fixed := filepath.Dir(pattern[:strings.IndexAny(pattern+"*", "*?[")])
		if _, err := f.locate(generator.Text("repoURL"), fixed); err != nil && d["exclude"] != true {
			return nil, err
		}
		found, err := fs.Glob(os.DirFS(f.root), pattern)
		if err != nil {
			return nil, fmt.Errorf("directories: %q: %w", pattern, err)
		}
		for _, name := range found {
			excluded[name] = excluded[name] || d["exclude"] == true || strings.Contains("/"+name, "/.")
		}
	}
	for _, name := range lists.SortedKeys(excluded) {
		if info, err := os.Stat(filepath.Join(f.root, name)); err == nil && info.IsDir() && !excluded[name] {
			out = append(out, untyped.Fields{"path": name, "path.path": name, "path.basename": filepath.Base(name)})
		}
	}
	return out, nil
}
