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
	"towtank/lib/manifest"
	"towtank/lib/spelling"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// object is one Kubernetes object. It either comes from the user's manifests, or is generated for the simulated
// cluster.
type object struct {
	Fields
	manifest              *kube.Manifest
	kind, namespace, name string
	// live is set if the object was read from a cluster, whose API server has accepted it.
	live bool
	// isPart is set if another object of the input owns this one, or if a Rollout uses its Pod template.
	isPart bool
	// created is the creationTimestamp in the cluster, or "" if the object is not in one.
	created string
	// liveSpec is the spec of the Egress in the cluster that this manifest is applied over, or nil.
	liveSpec Fields
}

func (o *object) key() string { return strings.TrimPrefix(o.namespace+"/"+o.name, "/") }

func (o *object) id() string { return o.kind + " " + o.key() }

// is reports whether o has one of the given kinds. A kind with the same name in another API group does not match.
func (o *object) is(kinds ...kube.Kind) bool {
	return slices.Contains(kinds, kube.Kind(o.kind)) && o.group() == group(kube.Kind(o.kind).APIVersion())
}

func (o *object) group() string { return group(o.Text("apiVersion")) }

// group returns the API group of apiVersion, which is "" for the core group.
func group(apiVersion string) string { return apiVersion[:max(0, strings.IndexByte(apiVersion, '/'))] }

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
	p.all = slices.DeleteFunc(p.all, func(o *object) bool { return o.Fields == nil })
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
			text := asJSON(Fields{"apiVersion": "v1", "kind": "Namespace", "metadata": Fields{"name": name}})
			list, _ := kube.ReadManifests([]byte(text), "managedNamespaceMetadata") // it is valid JSON
			p.add(&list[0], "")
		}
		has := p.byID["Namespace "+name].ensureMap("metadata", "labels")
		for key, value := range p.Real.NamespaceLabels[name] {
			if has[key] == nil {
				has[key] = value
			}
		}
	}
}

func (p *Plan) add(m *kube.Manifest, namespace string) {
	o := &object{Fields: m.Fields, manifest: m}
	meta := o.Map("metadata")
	o.kind = o.Text("kind")
	o.namespace = meta.Text("namespace")
	o.name = meta.Text("name")
	o.created = meta.Text("creationTimestamp")
	o.live = meta.Text("uid")+meta.Text("resourceVersion")+o.created != ""
	for _, field := range []string{"apiVersion", "kind"} {
		if problem := typeFieldProblem(o, field); problem != "" {
			p.errs = append(p.errs, &kube.InvalidError{File: m.File, Object: o.key(),
				Problems: []kube.Problem{{Field: field, Text: problem, Line: m.Line(field)}}})
			return
		}
	}
	if prefix := meta.Text("generateName"); o.name == "" && prefix != "" {
		o.name = fmt.Sprint(prefix, len(p.all))
	}
	kind := kube.Kind(o.kind)
	isBuiltIn := kind.APIVersion() != "" && o.is(kind)
	if (isBuiltIn && !kind.Namespaced()) || slices.Contains(clusterScopedPolicies, o.kind+" "+o.group()) {
		o.namespace = "" // the API server ignores it
	} else {
		o.namespace = cmp.Or(o.namespace, namespace)
	}
	id := o.id()
	if !o.is(kube.Kind(o.kind)) {
		if kube.Kind(o.kind).APIVersion() == "" {
			p.customObjects[id] = o
		}
		id += " " + o.group()
	}
	p.hasHostEndpoints = p.hasHostEndpoints || (o.kind == "HostEndpoint" && strings.HasSuffix(o.group(), calicoAPI))
	if before := p.byID[id]; before != nil && o.name != "" {
		p.applyOverLive(o, before)
		p.recordHiddenCopy(before, o)
		before.Fields = nil
		if o.is(simulatedKinds...) || o.template() != nil || o.is("Ingress") ||
			o.group() == gatewayAPI || o.isAdminPolicy() {
			p.warn(finding.DuplicateObject, o, "", "%s is in %s:%d, too: the last one counts",
				o.id(), before.manifest.File, before.manifest.Line(""))
		}
	}
	p.all = append(p.all, o)
	p.byID[id] = o
	for _, text := range m.Warnings {
		p.warn(finding.DuplicateKey, o, "", "%s", text)
	}
	delete(p.Ignored, o.id())
	if list := meta.Text("annotations", IgnoreAnnotation); list != "" {
		p.Ignored[o.id()] = strings.Fields(strings.ReplaceAll(list, ",", " "))
	}
}

// applyOverLive imitates applying the manifest o with kubectl to a cluster that already has the same object,
// earlierCopy. It does nothing unless earlierCopy was exported from a live cluster and o was not.
//
// If o is a Service without a ClusterIP, and not of type ExternalName, it gets the ClusterIP of earlierCopy. Any wrong
// flows that real nodes have for the object are dropped from p.Real.Differences, because the agents would rewrite those
// flows. An Egress keeps its age and its status, which names the node that has a static address.
func (p *Plan) applyOverLive(o, earlierCopy *object) {
	if o.live || !earlierCopy.live {
		return
	}
	p.Real.Differences = slices.DeleteFunc(p.Real.Differences, func(d Difference) bool { return d.OwnerID == o.id() })
	if o.is(kube.KindEgress) {
		o.Fields["status"] = earlierCopy.Fields["status"]
		o.created = earlierCopy.created
		o.liveSpec = earlierCopy.Map("spec")
	}
	if spec := o.Map("spec"); spec != nil && len(clusterIPs(earlierCopy)) > 0 && spec["clusterIP"] == nil &&
		spec["clusterIPs"] == nil && spec.Text("type") != "ExternalName" {
		spec["clusterIP"] = clusterIPs(earlierCopy)[0].String()
	}
}

// typeFieldProblem checks the "apiVersion" or "kind" field of the object o, and returns a description of the mistake.
// It returns "" if the value is valid or may belong to a custom resource.
func typeFieldProblem(o *object, field string) string {
	switch {
	case o.Text(field) == "":
		return "is required"
	case strings.ContainsFunc(o.Text(field), func(r rune) bool { return r > unicode.MaxASCII }):
		// The value may look like a known kind, but the object would be omitted as an unknown one.
		return fmt.Sprintf("found %+q, allowed: ASCII characters", o.Text(field))
	case field != "kind":
		return ""
	}
	if version := kube.Kind(o.kind).APIVersion(); version != "" && o.is(kube.Kind(o.kind)) {
		return ""
	} else if version != "" && !strings.Contains(o.group(), ".") {
		// Groups without a dot are reserved for Kubernetes, so this cannot be a custom resource.
		return fmt.Sprintf("found %s with apiVersion %s, allowed: %s", o.kind, o.Text("apiVersion"), version)
	}
	var same []string
	for _, k := range kube.AllKinds() {
		if group(k.APIVersion()) == o.group() {
			same = append(same, string(k))
		}
	}
	if hint := spelling.Hint(o.kind, same); hint != "" {
		return fmt.Sprintf("unknown kind %q%s", o.kind, hint)
	}
	return ""
}
