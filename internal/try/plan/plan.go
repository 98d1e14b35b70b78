// Package plan turns a user's manifests into a scenario that builds a simulated cluster with those objects. The objects
// go into the scenario's data files. The scenario's commands contain no text from the manifests, except for validated
// names.
//
// Start with buildPlan in plan.go, which lists the stages. The main ones are:
//
//	manifests ─▶ read.go: parse the objects
//	          ─▶ select.go: select the objects ─▶ workloads.go: find the workloads and their listening ports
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
	"math"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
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
	Unchecked []unchecked.Part
	// Ignored maps an object's ID to the checks that its IgnoreAnnotation turns off.
	Ignored map[string][]string

	// Objects holds the objects that affect the result, by ID. Most fields that have no effect are removed.
	Objects map[string]untyped.Fields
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
	Budgets []untyped.Fields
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
	all    []*untyped.Object
	byID   map[string]*untyped.Object
	byKind map[string][]*untyped.Object // see ofKind
	// workloads indexes each Workload both by its ID in the input and by its ID in the simulated cluster.
	workloads map[string]*Workload
	// customObjects holds the objects whose kinds the simulated API server does not know, by their IDs in the Plan.
	customObjects map[string]*untyped.Object
	// parentGateways is the set of Gateways that some route names as a parent.
	parentGateways map[*untyped.Object]bool
	// kept holds the objects that go into the simulated cluster.
	kept []*untyped.Object
	// omittedCounts counts the omitted objects, by their kind or another description.
	omittedCounts map[string]int
	nodes         []*node
	options       []lang.Setting
	externalHost  lang.External
	networks      []lang.Network
	// staticAddresses are the scenario steps that add static Egress IPs to nodes.
	staticAddresses []lang.HostAddress
	// holderStatuses has, for an Egress or a Service from a cluster, the part of its status that names its holder.
	holderStatuses map[*untyped.Object]untyped.Fields
	// operatorResources are custom resources whose Pods an operator creates. unreadReferences are objects, such as
	// HelmReleases, that refer to manifests which the input lacks.
	operatorResources, unreadReferences []*untyped.Object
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
		Objects: map[string]untyped.Fields{}, InputIDs: map[string]string{}, UnknownEndpoints: map[string]string{},
		Routes: map[string]Route{}, workloads: map[string]*Workload{}, parentGateways: map[*untyped.Object]bool{},
		byID: map[string]*untyped.Object{}, customObjects: map[string]*untyped.Object{},
		omittedCounts: map[string]int{},
		World:         World{NodeAddresses: map[string][]netip.Addr{}, ServedNames: map[string]string{}},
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
func (p *Plan) warn(check string, o *untyped.Object, field, format string, a ...any) {
	f := finding.Finding{Check: check, Field: field, Text: escape.Line(fmt.Sprintf(format, a...))}
	if o != nil {
		f.Object = cmp.Or(p.InputIDs[o.ID()], o.ID())
		f.File = o.Manifest.File
		f.Line = o.Manifest.Line(field)
	}
	p.Findings = append(p.Findings, f)
}

// IsAPIServer reports whether the address a refers to the Service default/kubernetes, by name or by ClusterIP. It is
// false if the input lacks that Service. Even if the input has the Service, it is left out of the simulated cluster.
func (p *Plan) IsAPIServer(a lang.Address) bool {
	o := p.byID["Service default/kubernetes"]
	return o != nil && (a.String() == "svc/default/kubernetes" || slices.Contains(clusterIPs(o), a.IP))
}

// refuse records a validation error with a formatted message, which makes planning fail. The argument field is the path
// of the invalid field in the object o.
func (p *Plan) refuse(o *untyped.Object, field, format string, a ...any) {
	problem := kube.Problem{Field: field, Text: fmt.Sprintf(format, a...), Line: o.Manifest.Line(field)}
	err := &kube.InvalidError{File: o.Manifest.File, Object: o.ID(), Problems: []kube.Problem{problem}}
	p.errs = append(p.errs, err)
}

func (p *Plan) assume(format string, a ...any) {
	if text := escape.Line(fmt.Sprintf(format, a...)); !slices.Contains(p.Assumptions, text) {
		p.Assumptions = append(p.Assumptions, text)
	}
}
