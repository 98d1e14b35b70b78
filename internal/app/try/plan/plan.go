// Package plan turns a user's manifests into a scenario that builds a simulated cluster with those objects. The objects
// go into the scenario's data files. The scenario's commands contain no text from the manifests, except for validated
// names.
//
// Start with buildPlan in plan.go, which lists the stages. The main ones are:
//
//	manifests ─▶ select.go: select the objects ─▶ workloads.go: find the workloads and their listening ports
//	          ─▶ nodes.go, addresses.go: choose nodes and networks ─▶ scenario.go: write the scenario
//
// Terms:
//   - The input is all manifests that the user has given, including the objects of a bundle or a cluster.
//   - An ID names an object by its kind, namespace and name, such as "Deployment default/web".
//   - A live object was read from a cluster, instead of being written by hand.
//   - A kept object goes into the simulated cluster. The other objects of the input are omitted.
//   - To fold a large cluster is to simulate only a few Pods of each class. A class is a group of Pods that policies
//     and Services treat alike.
//   - A foreign policy belongs to another network plugin, such as Cilium. The simulated agents do not enforce it.
//   - A need is a Service or a host that appears in the configuration of a container, which probably connects to it.
//   - An unchecked part of the input may affect the network, but no tested connection shows its effect.
//   - A holder is the node that has an Egress IP or a load-balancer IP.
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

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/app/try/finding"
	"towtank/internal/lib/escape"
	"towtank/internal/lib/manifest"
	"towtank/internal/lib/spelling"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// MaxNodes and MaxPods limit the size of the cluster that a Plan describes.
const (
	MaxNodes = 1_000
	MaxPods  = 30_000
)

// Plan describes the simulated cluster for a set of manifests (the input). It identifies an object by an ID such as
// "Deployment default/web" or "Node n1".
type Plan struct {
	// File is the scenario that builds the cluster and waits for it to settle.
	File *lang.File
	// These messages for the user list the differences between the input and the simulated cluster: first the objects
	// that were omitted, with the consequences, and then the assumptions that were added.
	Omitted, Assumptions []string
	// Unsimulated are the agents' settings that Assumptions reports.
	Unsimulated []UnsimulatedSetting
	// Findings are the warnings about the input.
	Findings []finding.Finding
	// Unchecked are the parts of the input that may affect the network, and that are not evaluated.
	Unchecked []Unchecked
	// Ignored maps an object's ID to the checks that its IgnoreAnnotation turns off.
	Ignored map[string][]string

	// Objects holds the objects that affect the result, by ID. Most fields that have no effect are removed.
	Objects map[string]Fields
	// RealEgresses has the spec and the status of the Egresses that come from a cluster, by name.
	RealEgresses map[string]*v1beta1.Egress
	// ServiceStatuses has the statuses of the Services that come from a cluster and use a pool, by namespace/name.
	ServiceStatuses map[string]*corev1.ServiceStatus
	// Down are the nodes that the simulation powers off.
	Down []DownNode
	// InputIDs maps the ID of a simulated object to the ID of the input object that it represents, if the two differ.
	// For example, it maps a ReplicaSet to the Job that it replaces, and a live Pod to its top-level owner.
	InputIDs map[string]string
	// UnknownEndpoints maps a Service's namespace/name to the reason why it may have endpoints that the input does not
	// show.
	UnknownEndpoints map[string]string
	// Backends are the Services that Ingresses and routes lead to.
	Backends []Backend
	// Routes describes each Ingress and Gateway API route that has a Service as a backend, by ID.
	Routes map[string]Route
	// Budgets are the PodDisruptionBudgets. Only ForRollout keeps them.
	Budgets []Fields
	// SwitchesIgnorePolicies is set if the cluster enforces policies but was built with switches that ignore them, so
	// that verdicts come only from evaluating the policies. Large clusters are built this way, because the agents' work
	// grows with the product of rules and Pods.
	SwitchesIgnorePolicies bool
	// Real holds what is known about the input besides its objects, such as the data of a support bundle.
	Real        Real
	Enforcement Enforcement
	World

	// all holds the objects of the input, in order. byID indexes them; if a kind is not a built-in one, the key is the
	// ID, a space and the API group.
	all    []*object
	byID   map[string]*object
	byKind map[string][]*object // see ofKind
	// workloads indexes each Workload both by its ID in the input and by its ID in the simulated cluster.
	workloads map[string]*Workload
	// customObjects holds the objects whose kinds the simulated API server does not know, by their IDs in the Plan.
	customObjects map[string]*object
	// parentGateways is the set of Gateways that some route names as a parent.
	parentGateways map[*object]bool
	// kept holds the objects that go into the simulated cluster.
	kept []*object
	// omittedCounts counts the omitted objects, by their kind or another description.
	omittedCounts map[string]int
	nodes         []*node
	options       []lang.Setting
	externalHost  lang.External
	networks      []lang.Network
	// staticAddresses are the scenario steps that add static Egress IPs to nodes.
	staticAddresses []lang.HostAddress
	// holderStatuses has, for an Egress or a Service from a cluster, the part of its status that names its holder.
	holderStatuses map[*object]Fields
	// operatorResources are custom resources whose Pods an operator creates. unreadReferences are objects, such as
	// HelmReleases, that refer to manifests which the input lacks.
	operatorResources, unreadReferences []*object
	// podStateSteps are the scenario steps that restore the state of live Pods: not ready, terminating or not
	// started.
	podStateSteps  []lang.Step
	podCount       int  // the number of Pods in the cluster; a DaemonSet counts as one
	omitsPodOwners bool // some workloads are omitted because the input has their Pods
	errs           []error

	usedAddresses   addrRanges   // all addresses that are allocated or referenced
	externalHostIPs []netip.Addr // set even if the scenario need not list them

	rollout          bool // see ForRollout
	folded           bool
	hasHostEndpoints bool // the input has a HostEndpoint of Calico

	configuredFamilies [2]bool // whether the agents' ConfigMap has IPv4 and IPv6 networks
}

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

// Planner is a function that returns the Plan for a fixed set of manifests. Any manifests passed as arguments are
// applied after that set.
type Planner func(more ...lang.Manifest) (*Plan, error)

// New returns the Plan of a simulated cluster with the objects in files. Objects without a namespace are put into the
// given namespace, or into "default" if the argument is empty.
func New(namespace string, files ...lang.Manifest) (*Plan, error) {
	return NewForReal(Real{}, namespace, files...)
}

// NewForReal is like New, but also takes what is known about a real cluster besides its objects.
func NewForReal(real Real, namespace string, files ...lang.Manifest) (*Plan, error) {
	return buildPlan(real, math.MaxInt, false, namespace, files)
}

// NewFolded is like NewForReal, but tries to shrink ("fold") a cluster of more than 100 Pods without changing which
// connections succeed. From each group of Pods that policies and Services treat alike, it usually keeps two, on a few
// nodes. It keeps more Pods if it matters which nodes they run on. The field Workload.Folded counts the omitted Pods
// that each remaining Pod or workload represents.
func NewFolded(real Real, namespace string, files ...lang.Manifest) (*Plan, error) {
	return buildPlan(real, smallInputLimit, false, namespace, files)
}

// buildPlan returns the Plan for the manifests in files. It runs the stages of planning in order, and stops after the
// first stage that records an error. If the cluster has more than podLimit Pods, buildPlan tries to shrink it by
// omitting equivalent Pods and nodes. The flag rollout selects a plan for testing a rollout; see ForRollout.
func buildPlan(real Real, podLimit int, rollout bool, namespace string, files []lang.Manifest) (*Plan, error) {
	p := &Plan{
		rollout: rollout,
		Real:    real, Ignored: map[string][]string{},
		Objects: map[string]Fields{}, InputIDs: map[string]string{}, UnknownEndpoints: map[string]string{},
		Routes: map[string]Route{}, workloads: map[string]*Workload{}, parentGateways: map[*object]bool{},
		byID: map[string]*object{}, customObjects: map[string]*object{}, omittedCounts: map[string]int{},
		World: World{NodeAddresses: map[string][]netip.Addr{}, ServedNames: map[string]string{}},
	}
	for _, text := range real.Warnings {
		p.Findings = append(p.Findings, finding.Finding{Check: finding.BundleIncomplete, Text: text, Key: text})
	}
	for _, down := range real.Down {
		p.assume("%s", down)
	}
	var verbatim func() []byte
	for _, stage := range []func(){
		func() { p.read(cmp.Or(namespace, "default"), files) },
		p.assumeNoPolicies,
		func() { verbatim = p.verbatimText(files) },
		p.keepPoolAddresses,
		p.filterForRollout,
		p.resolveWorkloadRefs,
		p.labelJobs,
		p.scaleUpFromZero,
		p.selectObjects,
		p.declareListeningPorts,
		p.findNodes,
		p.observe,
		p.findUnchecked,
		p.findUncheckedInEgresses,
		p.keepEgressStatuses,
		p.keepServiceStatuses,
		p.readHolders,
		p.findDownNodes,
		p.assignAddresses,
		p.clean,
		p.keepHolders,
		func() { p.fold(podLimit) },
		func() { p.writeScenario(files[0].Name, verbatim()) },
	} {
		stage()
		if len(p.errs) > 0 {
			return nil, joinFirstErrors(p.errs)
		}
	}
	return p, nil
}

// joinFirstErrors joins the first lang.MaxErrors errors. If there are more, it adds a last error with the text "and N
// more".
func joinFirstErrors(errs []error) error {
	if more := len(errs) - lang.MaxErrors; more > 0 {
		errs = append(errs[:lang.MaxErrors:lang.MaxErrors], fmt.Errorf("and %d more", more))
	}
	return errors.Join(errs...)
}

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

// IgnoreAnnotation is the annotation that suppresses findings about an object. Its value is a comma-separated list of
// check IDs.
const IgnoreAnnotation = "towtank/ignore"

// Ignores reports whether the object with the given ID lists the check in its IgnoreAnnotation. p may be nil.
func (p *Plan) Ignores(id, check string) bool {
	return p != nil && slices.Contains(p.Ignored[id], check)
}

// warn adds a finding with a formatted message to p.Findings. The argument check is the ID of the check that reports
// it, such as finding.DuplicateObject. The argument field is the path in the object o to which the finding points. If o
// is nil, the finding has no position.
func (p *Plan) warn(check string, o *object, field, format string, a ...any) {
	f := finding.Finding{Check: check, Field: field, Text: escape.Line(fmt.Sprintf(format, a...))}
	if o != nil {
		f.Object = cmp.Or(p.InputIDs[o.id()], o.id())
		f.File = o.manifest.File
		f.Line = o.manifest.Line(field)
	}
	p.Findings = append(p.Findings, f)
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

// IsAPIServer reports whether the address a refers to the Service default/kubernetes, by name or by ClusterIP. It is
// false if the input lacks that Service. Even if the input has the Service, it is left out of the simulated cluster.
func (p *Plan) IsAPIServer(a lang.Address) bool {
	o := p.byID["Service default/kubernetes"]
	return o != nil && (a.String() == "svc/default/kubernetes" || slices.Contains(clusterIPs(o), a.IP))
}

// Where returns the message prefix "FILE:LINE: " for a field of the object with the given ID. It returns "" if the
// input lacks the object.
func (p *Plan) Where(id, field string) string {
	if file, line := p.Place(id, field); file != "" {
		return fmt.Sprintf("%s:%d: ", file, line)
	}
	return ""
}

// Place returns the file and line of a field of the object with the given ID. It returns "" and 0 if the input lacks
// the object. For an object that was generated from an input object, it returns the position in that input object.
func (p *Plan) Place(id, field string) (file string, line int) {
	for _, id := range []string{id, p.InputIDs[id]} {
		if o := cmp.Or(p.byID[id], p.customObjects[id]); o != nil {
			return o.manifest.File, o.manifest.Line(o.originalField(field))
		}
	}
	return "", 0
}

// originalField converts a field path of a simulated object into the matching path of o, the input object from which
// the simulated object was generated. The paths differ only if o is a CronJob, an AdminNetworkPolicy or a
// BaselineAdminNetworkPolicy.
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

// refuse records a validation error with a formatted message, which makes planning fail. The argument field is the path
// of the invalid field in the object o.
func (p *Plan) refuse(o *object, field, format string, a ...any) {
	problem := kube.Problem{Field: field, Text: fmt.Sprintf(format, a...), Line: o.manifest.Line(field)}
	err := &kube.InvalidError{File: o.manifest.File, Object: o.id(), Problems: []kube.Problem{problem}}
	p.errs = append(p.errs, err)
}

func (p *Plan) assume(format string, a ...any) {
	if text := escape.Line(fmt.Sprintf(format, a...)); !slices.Contains(p.Assumptions, text) {
		p.Assumptions = append(p.Assumptions, text)
	}
}

// Locate rewrites the validation errors in err so that they point to files and lines of the user's manifests, instead
// of the scenario's generated files. It returns err unchanged if err contains no validation error.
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

// InvalidObjects returns all kube.InvalidErrors that err wraps or joins.
func InvalidObjects(err error) (out []*kube.InvalidError) {
	for _, leaf := range leafErrors(err) {
		if e, ok := leaf.(*kube.InvalidError); ok {
			out = append(out, e)
		}
	}
	return out
}

// leafErrors unwraps err recursively, and returns the errors that wrap no others.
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
	if p.byID[id] == nil && p.InputIDs[id] == "" {
		id = strings.Replace(id, " ", " default/", 1)
	}
	if of := p.InputIDs[id]; of != "" && p.byID[id] == nil {
		id = of
		e.Object = of
	}
	o := p.byID[id]
	if o == nil {
		i := slices.IndexFunc(p.all, func(o *object) bool {
			return o.id() == id ||
				strings.TrimSpace(o.kind) == e.Object ||
				// The API server's error omits the kind if the object's apiVersion is not served.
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
