package plan

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/manifest"
	"towtank/lib/spelling"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// read parses files into p.all. If two objects have the same ID, the last one wins, as with kubectl apply.
func (p *Plan) read(namespace string, files []lang.Manifest) {
	size := 0
	for _, f := range files {
		size += len(f.Data)
		if size > manifest.MaxBytes {
			p.errs = append(p.errs, fmt.Errorf("%s: %w", f.Name, manifest.ErrTooLarge))
			return
		}
	}
	for _, f := range files {
		if err := refuseLongList(f); err != nil {
			p.errs = append(p.errs, err)
			continue
		}
		list, err := kube.ReadManifests(f.Data, f.Name)
		p.errs = append(p.errs, leafErrors(err)...)
		if err != nil {
			continue
		}
		for i := range list {
			p.add(&list[i], namespace)
		}
	}
	p.labelNamespaces()
	p.all = slices.DeleteFunc(p.all, func(o *untyped.Object) bool { return o.Fields == nil })
	switch {
	case len(files) == 0:
		p.errs = append(p.errs, errors.New("found no file"))
	case len(p.all)+len(p.errs) == 0:
		p.errs = append(p.errs, fmt.Errorf(
			"%s: found no Kubernetes object, allowed: manifests, or the output of %s", files[0].Name, DumpCommand))
	}
}

// labelNamespaces adds the labels in p.Real.NamespaceLabels to the Namespace objects, and creates any missing
// Namespace. A label that a Namespace already has keeps its value.
func (p *Plan) labelNamespaces() {
	for _, name := range slices.Sorted(maps.Keys(p.Real.NamespaceLabels)) {
		if p.byID["Namespace "+name] == nil {
			text := untyped.AsJSON(untyped.Fields{"apiVersion": "v1", "kind": "Namespace",
				"metadata": untyped.Fields{"name": name}})
			list, _ := kube.ReadManifests([]byte(text), "managedNamespaceMetadata") // it is valid JSON
			p.add(&list[0], "")
		}
		has := p.byID["Namespace "+name].EnsureMap("metadata", "labels")
		for key, value := range p.Real.NamespaceLabels[name] {
			if has[key] == nil {
				has[key] = value
			}
		}
	}
}

func (p *Plan) add(m *kube.Manifest, namespace string) {
	o := &untyped.Object{Fields: m.Fields, Manifest: m}
	meta := o.Map("metadata")
	o.Kind = o.Text("kind")
	o.Namespace = meta.Text("namespace")
	o.Name = meta.Text("name")
	o.Created = meta.Text("creationTimestamp")
	o.Live = meta.Text("uid")+meta.Text("resourceVersion")+o.Created != ""
	for _, field := range []string{"apiVersion", "kind"} {
		if problem := typeFieldProblem(o, field); problem != "" {
			p.errs = append(p.errs, &kube.InvalidError{File: m.File, Object: o.Key(),
				Problems: []kube.Problem{{Field: field, Text: problem, Line: m.Line(field)}}})
			return
		}
	}
	if prefix := meta.Text("generateName"); o.Name == "" && prefix != "" {
		o.Name = fmt.Sprint(prefix, len(p.all))
	}
	kind := kube.Kind(o.Kind)
	isBuiltIn := kind.APIVersion() != "" && o.Is(kind)
	if (isBuiltIn && !kind.Namespaced()) || slices.Contains(clusterScopedPolicies, o.Kind+" "+o.Group()) {
		o.Namespace = "" // the API server ignores it
	} else {
		o.Namespace = cmp.Or(o.Namespace, namespace)
	}
	id := o.ID()
	if !o.Is(kube.Kind(o.Kind)) {
		if kube.Kind(o.Kind).APIVersion() == "" {
			p.customObjects[id] = o
		}
		id += " " + o.Group()
	}
	p.hasHostEndpoints = p.hasHostEndpoints ||
		(o.Kind == "HostEndpoint" && strings.HasSuffix(o.Group(), untyped.CalicoAPI))
	if before := p.byID[id]; before != nil && o.Name != "" {
		p.applyOverLive(o, before)
		p.Unchecked = append(p.Unchecked, unchecked.HiddenCopy(before, o)...)
		before.Fields = nil
		if o.Is(untyped.SimulatedKinds...) || o.Template() != nil || o.Is("Ingress") ||
			o.Group() == untyped.GatewayAPI || o.IsAdminPolicy() {
			p.warn(finding.DuplicateObject, o, "", "%s is in %s:%d, too: the last one counts",
				o.ID(), before.Manifest.File, before.Manifest.Line(""))
		}
	}
	p.all = append(p.all, o)
	p.byID[id] = o
	for _, text := range m.Warnings {
		p.warn(finding.DuplicateKey, o, "", "%s", text)
	}
	delete(p.Ignored, o.ID())
	if list := meta.Text("annotations", IgnoreAnnotation); list != "" {
		p.Ignored[o.ID()] = strings.Fields(strings.ReplaceAll(list, ",", " "))
	}
}

// applyOverLive imitates applying the manifest o with kubectl to a cluster that already has the same object,
// earlierCopy. It does nothing unless earlierCopy was exported from a live cluster and o was not.
//
// If o is a Service without a ClusterIP, and not of type ExternalName, it gets the ClusterIP of earlierCopy. Any wrong
// flows that real nodes have for the object are dropped from p.Real.Differences, because the agents would rewrite those
// flows. An Egress keeps its age and its status, which names the node that has a static address.
func (p *Plan) applyOverLive(o, earlierCopy *untyped.Object) {
	if o.Live || !earlierCopy.Live {
		return
	}
	p.Real.Differences = slices.DeleteFunc(p.Real.Differences, func(d Difference) bool { return d.OwnerID == o.ID() })
	if o.Is(kube.KindEgress) {
		o.Fields["status"] = earlierCopy.Fields["status"]
		o.Created = earlierCopy.Created
		o.LiveSpec = earlierCopy.Map("spec")
	}
	if spec := o.Map("spec"); spec != nil && len(clusterIPs(earlierCopy)) > 0 && spec["clusterIP"] == nil &&
		spec["clusterIPs"] == nil && spec.Text("type") != "ExternalName" {
		spec["clusterIP"] = clusterIPs(earlierCopy)[0].String()
	}
}

// typeFieldProblem checks the "apiVersion" or "kind" field of the object o, and returns a description of the mistake.
// It returns "" if the value is valid or may belong to a custom resource.
func typeFieldProblem(o *untyped.Object, field string) string {
	switch {
	case o.Text(field) == "":
		return "is required"
	case strings.ContainsFunc(o.Text(field), func(r rune) bool { return r > unicode.MaxASCII }):
		// The value may look like a known kind, but the object would be omitted as an unknown one.
		return fmt.Sprintf("found %+q, allowed: ASCII characters", o.Text(field))
	case field != "kind":
		return ""
	}
	if version := kube.Kind(o.Kind).APIVersion(); version != "" && o.Is(kube.Kind(o.Kind)) {
		return ""
	} else if version != "" && !strings.Contains(o.Group(), ".") {
		// Groups without a dot are reserved for Kubernetes, so this cannot be a custom resource.
		return fmt.Sprintf("found %s with apiVersion %s, allowed: %s", o.Kind, o.Text("apiVersion"), version)
	}
	var same []string
	for _, k := range kube.AllKinds() {
		if untyped.Group(k.APIVersion()) == o.Group() {
			same = append(same, string(k))
		}
	}
	if hint := spelling.Hint(o.Kind, same); hint != "" {
		return fmt.Sprintf("unknown kind %q%s", o.Kind, hint)
	}
	return ""
}
