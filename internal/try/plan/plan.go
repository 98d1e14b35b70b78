// Package plan lays out the cluster that somebody's manifests describe, as a scenario that builds it. The objects are
// in its files, as data; its commands have nothing of them but names that were checked.
//
//	manifests ─▶ take.go: which objects count ─▶ workloads.go: what starts Pods, where they listen
//	          ─▶ nodes.go, addresses.go: the machines and networks around them ─▶ scenario.go
package plan

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"towtank/internal/ground/plain"
	"towtank/internal/ground/reader"
	"towtank/internal/ground/spelling"
	"towtank/internal/try/finding"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Limits of a cluster.
const (
	MaxNodes = 1_000
	MaxPods  = 30_000
)

// Plan is a cluster made of manifests. Objects are named as in Deployment default/web, or Node n1.
type Plan struct {
	// File builds the cluster, and lets it settle.
	File *lang.File
	// Left says what of the manifests is not in the cluster and what that means, and Assumed what is in it and not in
	// them.
	Left, Assumed []string
	// Findings say what is doubtful in them.
	Findings []finding.Finding
	// Unchecked are the parts of the input that may affect the network, and that are not evaluated.
	Unchecked []Unchecked
	// Ignored has the checks that the annotation IgnoreAnnotation of an object turns off.
	Ignored map[string][]string

	// Objects are those that something follows from, as far as it does.
	Objects map[string]Fields
	// GivenAs has, for an object of the cluster, the object of the manifests that it is there for, if that is another
	// one.
	GivenAs map[string]string
	// Unknowable says of a Service why it may have endpoints of which the manifests show none.
	Unknowable map[string]string
	// Backends are the Services that Ingresses and routes lead to.
	Backends []Backend
	// Routes has the classes of the Ingresses and routes.
	Routes map[string]Route
	// Budgets are the PodDisruptionBudgets. Only ForRollout keeps them.
	Budgets []Fields
	// SetsAlone is set if the cluster enforces its policies, but was built with switches that do not. Agents need a
	// time for policies that grows with the product of rules and Pods, so a large cluster is built like this.
	SetsAlone bool
	// Real is set of a cluster that a bundle has.
	Real        Real
	Enforcement Enforcement
	World

	all    []*object
	byID   map[string]*object
	byKind map[string][]*object // see ofKind
	// workloads has each Workload by its ID in the input, and by that in the cluster.
	workloads map[string]*Workload
	// customObjects has the objects that the simulated API server does not know, by the IDs that the Plan uses for them.
	customObjects map[string]*object
	// parentGateways has the Gateways that a route names.
	parentGateways map[*object]bool
	kept           []*object
	omittedCounts  map[string]int
	nodes          []*node
	options        []lang.Setting
	externalHost   lang.External
	networks       []lang.Network
	// operatorResources are the resources for which operators start Pods, and unread those that only refer to manifests.
	operatorResources, unreadReferences []*object
	// podStateSteps are the steps that make Pods as they were: not ready, terminating, not started.
	podStateSteps  []lang.Step
	podCount       int  // how many there will be, but for those of DaemonSets
	omitsPodOwners bool // workloads are left out, as their Pods are there
	errs           []error

	usedAddresses   addrRanges   // all addresses that something has
	externalHostIPs []netip.Addr // of the host outside, also if the scenario need not name them

	rollout          bool // see ForRollout
	folded           bool
	hasHostEndpoints bool // the input has a HostEndpoint of Calico

	configuredFamilies [2]bool // whether the agents' ConfigMap names networks of IPv4 and of IPv6
}

// object is an object of the manifests.
type object struct {
	Fields
	manifest              *kube.Manifest
	kind, namespace, name string
	// live is set if it comes from a cluster, whose API server has accepted it.
	live bool
	// isPart is set if another workload of the input owns it, or uses its Pod template.
	isPart bool
}

func (o *object) key() string { return strings.TrimPrefix(o.namespace+"/"+o.name, "/") }

func (o *object) id() string { return o.kind + " " + o.key() }

// is reports whether the object is of one of these kinds, and not of another group's kind of that name.
func (o *object) is(kinds ...kube.Kind) bool {
	return slices.Contains(kinds, kube.Kind(o.kind)) && o.group() == group(kube.Kind(o.kind).APIVersion())
}

func (o *object) group() string { return group(o.Text("apiVersion")) }

// group is the part of an apiVersion before the version, "" for Kubernetes' core.
func group(apiVersion string) string { return apiVersion[:max(0, strings.IndexByte(apiVersion, '/'))] }

// Planner plans one input, with more manifests applied after it.
type Planner func(more ...lang.Manifest) (*Plan, error)

// New plans the cluster of some files. Objects that name no namespace are in the one given; "" is default.
func New(namespace string, files ...lang.Manifest) (*Plan, error) {
	return OfReal(Real{}, namespace, files...)
}

// OfReal is New for the objects of a real cluster.
func OfReal(real Real, namespace string, files ...lang.Manifest) (*Plan, error) {
	return buildPlan(real, math.MaxInt, false, namespace, files)
}

// FoldedOfReal is OfReal for a cluster that only has to give the same verdicts. Of more than 100 Pods it simulates two
// of each class, on few nodes, except where placement matters. Workload.Folded counts the Pods that are left out.
func FoldedOfReal(real Real, namespace string, files ...lang.Manifest) (*Plan, error) {
	return buildPlan(real, smallInputLimit, false, namespace, files)
}

// buildPlan plans a cluster, and folds it if it has more Pods than foldAbove.
func buildPlan(real Real, foldAbove int, rollout bool, namespace string, files []lang.Manifest) (*Plan, error) {
	p := &Plan{
		rollout: rollout,
		Real:    real, options: slices.Clone(real.Settings), Ignored: map[string][]string{},
		Objects: map[string]Fields{}, GivenAs: map[string]string{}, Unknowable: map[string]string{},
		Routes: map[string]Route{}, workloads: map[string]*Workload{}, parentGateways: map[*object]bool{},
		byID: map[string]*object{}, customObjects: map[string]*object{}, omittedCounts: map[string]int{},
		World: World{NodeAddresses: map[string][]netip.Addr{}, ServedNames: map[string]string{}},
	}
	for _, text := range real.Doubts {
		p.Findings = append(p.Findings, finding.Finding{Check: finding.BundleIncomplete, Text: text, Key: text})
	}
	var verbatim func() []byte
	for _, stage := range []func(){
		func() { p.read(cmp.Or(namespace, "default"), files) },
		p.assumeNoPolicies,
		func() { verbatim = p.verbatimText(files) },
		p.filterForRollout,
		p.resolveWorkloadRefs, p.labelJobs, p.scaleUpFromZero, p.selectObjects, p.declareListeningPorts, p.findNodes, p.observe, p.findUnchecked,
		p.assignAddresses, p.clean,
		func() { p.fold(foldAbove) },
		func() { p.writeScenario(files[0].Name, verbatim()) },
	} {
		stage()
		if len(p.errs) > 0 {
			return nil, joinFirstErrors(p.errs)
		}
	}
	return p, nil
}

// joinFirstErrors joins the first errors, and says how many there are besides.
func joinFirstErrors(errs []error) error {
	if more := len(errs) - lang.MaxErrors; more > 0 {
		errs = append(errs[:lang.MaxErrors:lang.MaxErrors], fmt.Errorf("and %d more", more))
	}
	return errors.Join(errs...)
}

// read reads all objects. Of two with the same name the last counts, as after kubectl apply.
func (p *Plan) read(namespace string, files []lang.Manifest) {
	size := 0
	for _, f := range files {
		size += len(f.Data)
		if size > reader.MaxBytes {
			p.errs = append(p.errs, fmt.Errorf("%s: %w", f.Name, reader.ErrTooLarge))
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

// labelNamespaces applies Real.NamespaceLabels.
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
	o.kind, o.namespace, o.name = o.Text("kind"), meta.Text("namespace"), meta.Text("name")
	o.live = meta.Text("uid")+meta.Text("resourceVersion")+meta.Text("creationTimestamp") != ""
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
	if kind := kube.Kind(o.kind); (kind.APIVersion() != "" && o.is(kind) && !kind.Namespaced()) ||
		slices.Contains(clusterScopedPolicies, o.kind+" "+o.group()) {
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
			p.warn(finding.DuplicateObject, o, "", "%s is in %s:%d, too: the last one counts", o.id(), before.manifest.File,
				before.manifest.Line(""))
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

// IgnoreAnnotation lists the checks that do not report an object, separated by commas.
const IgnoreAnnotation = "towtank/ignore"

// Ignores reports whether an object has turned off a check. p may be nil.
func (p *Plan) Ignores(id, check string) bool {
	return p != nil && slices.Contains(p.Ignored[id], check)
}

// warn adds a finding about a field of an object, which may be nil.
func (p *Plan) warn(check string, o *object, field, format string, a ...any) {
	f := finding.Finding{Check: check, Field: field, Text: plain.Line(fmt.Sprintf(format, a...))}
	if o != nil {
		f.Object, f.File, f.Line = cmp.Or(p.GivenAs[o.id()], o.id()), o.manifest.File, o.manifest.Line(field)
	}
	p.Findings = append(p.Findings, f)
}

// applyOverLive gives a manifest that is applied to a cluster what kubectl apply would leave of the object there. The agents
// write its flows anew then, whatever they were.
func (p *Plan) applyOverLive(o, before *object) {
	if o.live || !before.live {
		return
	}
	p.Real.Differences = slices.DeleteFunc(p.Real.Differences, func(d Difference) bool { return d.For == o.id() })
	if spec := o.Map("spec"); spec != nil && len(clusterIPs(before)) > 0 && spec["clusterIP"] == nil &&
		spec["clusterIPs"] == nil && spec.Text("type") != "ExternalName" {
		spec["clusterIP"] = clusterIPs(before)[0].String()
	}
}

// typeFieldProblem says what is wrong with the apiVersion or the kind of an object, "" if it may be one that somebody defined.
func typeFieldProblem(o *object, field string) string {
	switch {
	case o.Text(field) == "":
		return "is required"
	case strings.ContainsFunc(o.Text(field), func(r rune) bool { return r > unicode.MaxASCII }):
		// It may look like a kind that matters, and would be left out as an unknown one.
		return fmt.Sprintf("found %+q, allowed: ASCII characters", o.Text(field))
	case field != "kind":
		return ""
	}
	if version := kube.Kind(o.kind).APIVersion(); version != "" && o.is(kube.Kind(o.kind)) {
		return ""
	} else if version != "" && !strings.Contains(o.group(), ".") {
		// Groups without a dot are Kubernetes' own: nobody else defined the kind there.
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

// IsAPIServer reports whether an address, as a scenario writes it, is that of the API server's Service, which the
// manifests have and the cluster has not.
func (p *Plan) IsAPIServer(a lang.Address) bool {
	o := p.byID["Service default/kubernetes"]
	return o != nil && (a.String() == "svc/default/kubernetes" || slices.Contains(clusterIPs(o), a.IP))
}

// Where returns "FILE:LINE: " of a field of an object, "" if the manifests do not have the object.
func (p *Plan) Where(id, field string) string {
	if file, line := p.Place(id, field); file != "" {
		return fmt.Sprintf("%s:%d: ", file, line)
	}
	return ""
}

// Place returns the file and the line of a field of an object, "" and 0 if the manifests do not have the object. For
// an object that stands for one of the manifests, it returns the place of that one.
func (p *Plan) Place(id, field string) (file string, line int) {
	for _, id := range []string{id, p.GivenAs[id]} {
		if o := cmp.Or(p.byID[id], p.customObjects[id]); o != nil {
			return o.manifest.File, o.manifest.Line(o.originalField(field))
		}
	}
	return "", 0
}

// originalField returns the field of an object that a field of its stand-in in the cluster comes from.
func (o *object) originalField(field string) string {
	if o.is(kindCronJob) && strings.HasPrefix(field, "spec.template") {
		return "spec.jobTemplate." + field
	}
	if rule, rest, found := strings.Cut(field, ".protocols"); found && o.isAdminPolicy() {
		index, _, _ := strings.Cut(rest, ".")
		return rule + ".ports" + index
	}
	return field
}

// refuse notes what is wrong with a field.
func (p *Plan) refuse(o *object, field, format string, a ...any) {
	problem := kube.Problem{Field: field, Text: fmt.Sprintf(format, a...), Line: o.manifest.Line(field)}
	p.errs = append(p.errs, &kube.InvalidError{File: o.manifest.File, Object: o.id(), Problems: []kube.Problem{problem}})
}

func (p *Plan) assume(format string, a ...any) {
	if text := plain.Line(fmt.Sprintf(format, a...)); !slices.Contains(p.Assumed, text) {
		p.Assumed = append(p.Assumed, text)
	}
}

// Locate gives mistakes that the API found in the scenario's files their places in the manifests.
func (p *Plan) Locate(err error) error {
	var found []error
	for _, e := range InvalidObjects(err) {
		found = append(found, p.locateError(*e))
	}
	if len(found) == 0 {
		return err
	}
	return joinFirstErrors(found)
}

// InvalidObjects returns the mistakes in objects that an error is made of.
func InvalidObjects(err error) (out []*kube.InvalidError) {
	for _, leaf := range leafErrors(err) {
		if e, ok := leaf.(*kube.InvalidError); ok {
			out = append(out, e)
		}
	}
	return out
}

// leafErrors returns the errors that one is made of.
func leafErrors(err error) (out []error) {
	switch e := err.(type) {
	case nil:
		return nil
	case interface{ Unwrap() error }:
		return leafErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, x := range e.Unwrap() {
			out = append(out, leafErrors(x)...)
		}
		return out
	}
	return []error{err}
}

func (p *Plan) locateError(e kube.InvalidError) error {
	id := e.Object
	if p.byID[id] == nil && p.GivenAs[id] == "" {
		id = strings.Replace(id, " ", " default/", 1)
	}
	if of := p.GivenAs[id]; of != "" && p.byID[id] == nil {
		id = of
		e.Object = of
	}
	o := p.byID[id]
	if o == nil {
		i := slices.IndexFunc(p.all, func(o *object) bool {
			return o.id() == id ||
				strings.TrimSpace(o.kind) == e.Object ||
				// The API leaves the kind out if it does not have the object's version.
				((o.key() == e.Object || o.name == e.Object) && o.is(simulatedKinds...) &&
					o.Text("apiVersion") != kube.Kind(o.kind).APIVersion())
		})
		if i < 0 {
			return &e
		}
		o = p.all[i]
	}
	e.File, e.Problems = o.manifest.File, slices.Clone(e.Problems[:min(len(e.Problems), lang.MaxErrors)])
	for i := range e.Problems {
		problem := &e.Problems[i]
		problem.Field = o.originalField(problem.Field)
		problem.Line = o.manifest.Line(problem.Field)
	}
	return &e
}
