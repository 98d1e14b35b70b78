package inputs

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/lib/manifest"
)

// fluxURL returns the spec.url of a Flux source, such as a GitRepository, or "" if the input lacks the source. ref is
// the sourceRef field of the Flux object r.
func (f *follower) fluxURL(r reference, ref untyped.Fields) string {
	return f.fluxSource(r, ref).Text("spec", "url")
}

func (f *follower) fluxSource(r reference, ref untyped.Fields) untyped.Fields {
	return f.objects[ref.Text("kind")+" "+cmp.Or(ref.Text("namespace"), r.namespace)+"/"+ref.Text("name")]
}

func (f *follower) fluxKustomizationSources(r reference) ([]source, error) {
	spec := r.Map("spec")
	ref := r.Map("spec", "sourceRef")
	path := r.path
	only := []string(nil)
	err := error(nil)
	if generator, artifact := f.artifactOf(r); artifact != nil {
		if ref, path, only, err = f.resolveArtifactPath(generator, artifact, r.path); err != nil {
			return nil, err
		}
	}
	url := f.fluxURL(r, ref)
	// Every repository has a root, so that path does not show that the source is this one.
	if ref.Text("kind") != "GitRepository" || (url == "" && filepath.Join(".", path) == ".") {
		return nil, errors.New("its source is not known to be this repository; render it with flux build kustomization")
	}
	dir, err := f.locate(url, path)
	overlay := overlayOf(spec)
	if namespace := spec.Text("targetNamespace"); namespace != "" {
		overlay["namespace"] = namespace
	}
	if pairs := spec.Map("commonMetadata", "labels"); pairs != nil {
		overlay["labels"] = []untyped.Fields{{"pairs": pairs}}
	}
	if spec["ignoreMissingComponents"] == true {
		overlay["components"] = slices.DeleteFunc(slices.Clone(spec.List("components")), func(name any) bool {
			_, err := f.locate("", filepath.Join(path, fmt.Sprint(name)))
			return err != nil
		})
	}
	isIgnored := f.sourceIgnore(f.fluxSource(r, ref))
	from := source{dir: dir, edit: overlay, artifactDirs: only, skips: func(file string) bool {
		return (filepath.Ext(file) != ".yaml" && filepath.Ext(file) != ".yml") || isIgnored(file)
	}}
	if post := spec.Map("postBuild"); post != nil {
		from.variables = &variables{values: untyped.Fields{}}
		for _, ref := range post.Maps("substituteFrom") {
			if o := f.fluxSource(r, ref); o.Text("kind") == "ConfigMap" {
				maps.Copy(from.variables.values, o.Map("data"))
			} else {
				from.variables.incomplete = true
			}
		}
		maps.Copy(from.variables.values, post.Map("substitute"))
	}
	return []source{from}, cmp.Or(err, refuseFields(spec, "patchesStrategicMerge", "patchesJson6902"))
}

// variables holds the postBuild variables of a Flux Kustomization, and records problems with their substitution.
type variables struct {
	values untyped.Fields
	// incomplete is set if more variables may be defined in an object that was not read, such as a Secret. unresolved
	// is set once a variable was left unsubstituted.
	incomplete, unresolved bool
	// undefined lists the variables that were used and have no value, or were used in an unsupported form.
	undefined []string
}

// variable matches ${NAME}, ${NAME:=DEFAULT}, other forms such as ${NAME/a/b}, and the escaped $${NAME}.
var variable = regexp.MustCompile(`\$?\$\{(\w+)(?::?[=-]([^}]*)|([:/#%^,][^}]*))?\}`)

// substitute returns text with Flux's postBuild variables replaced by their values. text is the YAML of the object o.
// The text is returned unchanged if a label or annotation of the object disables substitution.
func (v *variables) substitute(o untyped.Fields, text []byte) []byte {
	const key = "kustomize.toolkit.fluxcd.io/substitute"
	if cmp.Or(o.Text("metadata", "labels", key), o.Text("metadata", "annotations", key)) == "disabled" {
		return text
	}
	size := 0
	return variable.ReplaceAllFunc(text, func(found []byte) []byte {
		m := variable.FindSubmatch(found)
		switch value := v.values.Text(string(m[1])); {
		case found[1] == '$', size > manifest.MaxBytes: // the caller refuses what is too large
			return found[1:]
		case m[3] != nil:
			v.unresolved, v.undefined = true, lists.Union(v.undefined, string(m[1]))
			return found
		case value != "":
			size += len(value)
			return []byte(value)
		case v.incomplete:
			v.unresolved = true
			return found
		case m[2] == nil && v.values[string(m[1])] == nil:
			v.undefined = lists.Union(v.undefined, string(m[1]))
		}
		return m[2]
	})
}

func (f *follower) helmReleaseSources(r reference) ([]source, error) {
	spec := r.Map("spec")
	chart := r.Map("spec", "chart", "spec")
	name := strings.TrimPrefix(spec.Text("targetNamespace")+"-"+r.Text("metadata", "name"), "-")
	from := source{namespace: cmp.Or(spec.Text("targetNamespace"), r.namespace)}
	from.release = &Release{Name: cmp.Or(spec.Text("releaseName"), name), Namespace: from.namespace}
	var err error
	switch oci := f.fluxSource(r, spec.Map("chartRef")); {
	case chart.Text("sourceRef", "kind") == "GitRepository":
		url := f.fluxURL(r, chart.Map("sourceRef"))
		from.dir, err = f.locate(url, chart.Text("chart"))
		for _, file := range chart.Texts("valuesFiles") {
			err = cmp.Or(err, f.addValuesFile(from.release, url, file, chart["ignoreMissingValuesFiles"] == true))
		}
		from.release.withoutDefaults = from.release.values != nil
	case chart.Text("chart") != "":
		url := f.fluxURL(r, chart.Map("sourceRef"))
		from.dir, err = f.findChart(remoteChart{url, chart.Text("chart"), chart.Text("version")})
		err = cmp.Or(err, refuseFields(chart, "valuesFiles"))
	case oci.Text("spec", "url") != "":
		url, name := path.Split(oci.Text("spec", "url"))
		version := cmp.Or(oci.Text("spec", "ref", "semver"), oci.Text("spec", "ref", "tag"))
		from.dir, err = f.findChart(remoteChart{url, name, version})
	default:
		err = errors.New("render its chart with helm template")
	}
	for i, ref := range spec.Maps("valuesFrom") {
		o := f.fluxSource(r, ref)
		text := o.Text("data", cmp.Or(ref.Text("valuesKey"), "values.yaml"))
		if o.Text("kind") != "ConfigMap" || text == "" || ref["targetPath"] != nil {
			return nil, cmp.Or(err, fmt.Errorf("spec.valuesFrom[%d] is no file in a ConfigMap of the input", i))
		}
		from.release.values = append(from.release.values, []byte(text))
	}
	from.release.addObject(spec.Map("values"))
	for _, post := range spec.Maps("postRenderers") {
		from.overlays = append(from.overlays, overlayOf(post.Map("kustomize")))
		err = cmp.Or(err, refuseFields(post, "kustomize.patchesStrategicMerge", "kustomize.patchesJson6902"))
	}
	return []source{from}, err
}
