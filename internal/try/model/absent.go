package model

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// A selector also matches Pods that are not in the input, such as a Pod with app=web in any other namespace. This file
// finds a few classes of such absent Pods, so that if policies allow any absent Pod, they also allow the example of one
// of these classes.

// AbsentClass is a set of Pods that the input manifests do not contain, but that a policy's selector could match. An
// example is "any Pod with app=web in another namespace". One example Pod, which has only the required labels,
// represents the set.
type AbsentClass struct {
	ID, Title string
	Example   policy.Pod
	Selector  *policy.Selector // nil for a class in a namespace of the input
	// Wider is a class that contains all Pods of this class. A connection that is open for Wider is not recorded again
	// for this class. Wider is nil for the root class, which has all Pods in other namespaces.
	Wider *AbsentClass
	// IsAssumed is set if the simulation runs an assumed Pod with the same namespace and labels as Example.
	IsAssumed bool
	// Unbounded is set for the placeholder class that represents all classes beyond MaxClasses.
	Unbounded bool
}

// MaxClasses limits how many classes of Pods are tested, among the Pods that the input manifests do not contain (see
// AbsentClass). Deny rules, Pass rules and cluster-wide policies split such classes into smaller ones. The splitting
// stops once it has added more than MaxClasses classes for one set of rules, such as the ingress rules of one workload.
const MaxClasses = 512

// anyNamespace is a placeholder for the name of an arbitrary namespace that the input manifests do not contain. It is
// used for the example Pod of an AbsentClass.
const anyNamespace = "any-namespace"

// InAnyNamespace reports whether the Pods of the class may be in any namespace that the input manifests do not contain.
// Such a class requires no particular namespace name or namespace labels.
func (a *AbsentClass) InAnyNamespace() bool {
	return a.Selector != nil && a.Example.Namespace == anyNamespace && len(a.Example.NamespaceLabels) == 1
}

// classFinder groups the Pods that the input manifests do not contain into classes that policy rules treat alike (see
// AbsentClass). It considers the rules of one or more clusters.
type classFinder struct {
	namespaces map[string]labels.Set
	// clusterPolicies are the ClusterNetworkPolicies, and the Cilium and Calico policies that span namespaces.
	clusterPolicies []*policy.Policy
	// assumed has the exampleKey of each assumed Pod.
	assumed        map[string]bool
	bySelector     map[string]*AbsentClass
	byExample      map[string]*AbsentClass
	ids            map[string]bool
	root, overflow *AbsentClass
}

// AbsentPods describes the Pods that the input manifests do not contain but that policy rules could match, grouped into
// classes (see AbsentClass). All clusters of a comparison share one AbsentPods value.
type AbsentPods struct {
	// Clients maps the name of a workload to the classes of clients that its ingress rules distinguish.
	Clients map[string][]*AbsentClass
	// Unlabelled maps a namespace to the class of its Pods without labels.
	Unlabelled map[string]*AbsentClass
	// Servers are the classes of targets that egress rules distinguish.
	Servers []*AbsentClass
	// EgressRules are the egress rules that select Pods as peers.
	EgressRules []*policy.Rule
	// AnyPorts are the ports of the other rules that may apply to an absent server: egress rules for addresses, and
	// ingress rules of cluster-wide policies.
	AnyPorts []policy.PortRange
}

// FindAbsent returns the classes of Pods that the policies of the given clusters could match, although the input
// manifests do not contain such Pods (see AbsentClass). It always finds the classes to test as clients. It finds the
// classes to test as servers only if withServers is true.
func FindAbsent(clusters []*Cluster, withServers bool) (out AbsentPods) {
	f := &classFinder{namespaces: map[string]labels.Set{}, assumed: map[string]bool{},
		bySelector: map[string]*AbsentClass{}, byExample: map[string]*AbsentClass{}, ids: map[string]bool{}}
	rules := map[string][]*policy.Rule{}
	for _, c := range clusters {
		f.addCluster(c)
		for _, w := range c.Workloads {
			rules[w.Name] = append(rules[w.Name], w.IngressRules()...)
		}
		for _, x := range c.ToPods {
			out.EgressRules = append(out.EgressRules, x.Rule)
		}
		for _, x := range c.ToAddresses {
			out.AnyPorts = append(out.AnyPorts, x.Ports...)
		}
	}
	for _, p := range f.clusterPolicies {
		for _, r := range p.Rules[policy.Ingress] {
			out.AnyPorts = append(out.AnyPorts, r.Ports...)
		}
	}
	f.root = f.classOf(policy.PodsOf(nil, nil), nil)
	f.overflow = &AbsentClass{ID: AssumedPrefix + anyNamespace + "/others", Title: "other Pods in other namespaces",
		Example: f.root.Example, Selector: f.root.Selector, Wider: f.root, Unbounded: true}
	out.Clients = map[string][]*AbsentClass{}
	for _, c := range clusters {
		for _, w := range c.Workloads {
			out.Clients[w.Name] = f.classesOfRules(policy.Ingress, rules[w.Name])
		}
	}
	if withServers {
		out.Servers = f.classesOfRules(policy.Egress, out.EgressRules)
	}
	out.Unlabelled = map[string]*AbsentClass{}
	for _, name := range lists.SortedKeys(f.namespaces) {
		out.Unlabelled[name] = f.classesOfSelector(policy.PodsIn(name, nil))[0]
	}
	return out
}

// ExampleOf returns a Pod that represents the given class of Pods which the input manifests do not contain. The Pod
// lists the cluster's policies that select it, but is not added to the cluster.
func (c *Cluster) ExampleOf(a *AbsentClass) *Pod {
	view := a.Example
	if has := c.Namespaces[view.Namespace]; has != nil && a.Selector == nil {
		view.NamespaceLabels = has
	}
	c.addForeign(&view)
	for _, p := range c.Enforced {
		if p.Subject.Matches(&view) {
			view.Add(p)
		}
	}
	w := &Workload{ID: a.Title, Name: a.ID, Assumed: &AssumedPod{Namespace: view.Namespace, Labels: view.Labels,
		Title: a.Title, Class: a}}
	object := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: view.Namespace, Labels: view.Labels}}
	w.Pods = []*Pod{{Pod: object, Index: len(c.EveryPod) + 1, Key: a.ID, Of: w, View: &view, Weight: 1,
		Input: &plan.Workload{}}}
	return w.Pods[0]
}

// addCluster records what the finder needs to know about cluster c: its namespaces, its cluster-wide policies, and the
// Pods that were added to its simulation to test policies (see AssumedPod).
func (f *classFinder) addCluster(c *Cluster) {
	created := map[string]bool{}
	for _, w := range c.Workloads {
		if n := w.Assumed; n != nil && !n.isPlaceholder && n.idleWorkload == nil {
			example := policy.Pod{Namespace: n.Namespace, Labels: n.Labels}
			if n.NamespaceLabels != nil && !n.NamespaceLabels.Has(corev1.LabelMetadataName) {
				example.Namespace = anyNamespace
				example.NamespaceLabels = n.NamespaceLabels
			}
			f.assumed[exampleKey(&example)] = true
		}
		if n := w.Assumed; n != nil && n.NamespaceLabels != nil && !n.NamespaceLabels.Has(corev1.LabelMetadataName) {
			created[n.Namespace] = true
		}
	}
	for name, has := range c.Namespaces {
		if f.namespaces[name] == nil && !created[name] {
			f.namespaces[name] = has
		}
	}
	for _, p := range c.Enforced {
		if p.Tier != policy.Namespaced || (p.Computed && p.Subject.Namespace == "") {
			f.clusterPolicies = append(f.clusterPolicies, p)
		}
	}
}

// requiredNamespaceLabels returns the labels of the namespace of Pod p, without the label that holds the namespace's
// name. Pod p is the example of an AbsentClass, so these are the labels that the class requires of a namespace. The
// result is nil if the class is limited to one named namespace.
func requiredNamespaceLabels(p *policy.Pod) labels.Set {
	if p.Namespace != anyNamespace {
		return nil
	}
	has := maps.Clone(p.NamespaceLabels)
	delete(has, corev1.LabelMetadataName)
	return has
}

func exampleKey(p *policy.Pod) string {
	return fmt.Sprint(p.Namespace, " ", requiredNamespaceLabels(p), " ", p.Labels)
}

// classOf returns the class of the Pods that selector s would match in namespaces which the input manifests do not
// contain. It returns nil if the selector cannot match in such a namespace. The argument parentClass must be nil or a
// class that includes all those Pods; a newly created class stores it in the field Wider.
func (f *classFinder) classOf(s *policy.Selector, parentClass *AbsentClass) *AbsentClass {
	a, known := f.bySelector[s.Key]
	if !known && s.Namespaces != nil {
		if example := s.Example(func(name string) bool { return f.namespaces[name] != nil }); example != nil {
			example.Namespace = cmp.Or(example.Namespace, anyNamespace)
			a = f.add(example, s, parentClass)
		}
		f.bySelector[s.Key] = a
	}
	return a
}

// add returns the class of Pods that have the labels and the namespace of the argument example, and creates the class
// on first use. A new class gets a unique ID and the selector s. Its field Wider is set to parentClass, a class that
// includes all Pods of the new class.
func (f *classFinder) add(example *policy.Pod, s *policy.Selector, parentClass *AbsentClass) *AbsentClass {
	key := exampleKey(example)
	if f.byExample[key] != nil {
		return f.byExample[key]
	}
	a := &AbsentClass{Example: *example, Selector: s, Wider: parentClass, IsAssumed: f.assumed[key], Title: "any Pod"}
	if len(example.Labels) > 0 {
		a.Title += " with " + example.Labels.String()
	}
	namespace := example.Namespace
	switch asked := requiredNamespaceLabels(example); {
	case len(asked) > 0:
		namespace, a.Title = "any-"+slug(asked), a.Title+" in a namespace with "+asked.String()
	case namespace == anyNamespace:
		a.Title += " in another namespace"
	default:
		a.Title += " in namespace " + namespace
	}
	base := AssumedPrefix + namespace + "/" + strings.TrimSuffix("any-"+slug(example.Labels), "-")
	a.ID = base
	for i := 2; f.ids[a.ID]; i++ {
		a.ID = fmt.Sprint(base, "-", i)
	}
	f.ids[a.ID] = true
	f.byExample[key] = a
	return a
}

// classesOfRules returns the classes of Pods that the given rules may allow as peers, although the input manifests do
// not contain such Pods. All the rules must have direction d.
//
// The first element is always the class of all Pods in namespaces that the input lacks. Each further class comes after
// the wider class that includes it (AbsentClass.Wider).
func (f *classFinder) classesOfRules(d policy.Direction, rules []*policy.Rule) []*AbsentClass {
	out := []*AbsentClass{f.root}
	has := map[*AbsentClass]bool{nil: true, f.root: true}
	var keep func(a *AbsentClass)
	keep = func(a *AbsentClass) {
		if !has[a] {
			keep(a.Wider)
			has[a], out = true, append(out, a)
		}
	}
	// A Pod escapes a Deny rule either by not matching its selector, or by matching the selector of an earlier rule. It
	// needs at most one earlier rule among these rules, and one in each tier of its own policies.
	var denying []*policy.Selector
	var bypassing [3][]*policy.Selector
	for _, r := range rules {
		for _, s := range r.Pods {
			switch r.Action {
			case policy.Deny:
				denying = append(denying, s)
			case policy.Pass:
				bypassing[0] = append(bypassing[0], s)
			default:
				for _, narrower := range append(s.ByValue(), s) {
					for _, a := range f.classesOfSelector(narrower) {
						keep(a)
					}
				}
			}
		}
	}
	for _, p := range f.clusterPolicies {
		if p.Computed && p.Restricts[1-d] { // it isolates its Pods
			denying = lists.Union(denying, p.Subject)
		}
		for _, r := range p.Rules[1-d] {
			switch {
			case !r.Everybody && len(r.Pods) == 0 && r.Networks.IsEmpty() && r.MayMatch < policy.Anybody:
			case r.Action == policy.Deny:
				denying = lists.Union(denying, p.Subject)
			case p.Tier == policy.Admin:
				bypassing[1] = lists.Union(bypassing[1], p.Subject)
			default:
				bypassing[2] = lists.Union(bypassing[2], p.Subject)
			}
		}
	}
	limit := len(out) + MaxClasses
	narrow := func(a *AbsentClass, by *policy.Selector) {
		if a.Selector != nil && len(out) <= limit {
			for _, part := range a.Selector.Split(by) {
				keep(f.classOf(part, a))
			}
		}
	}
	for _, selectors := range bypassing {
		for _, a := range out { // classes that are appended during this loop are not visited
			for _, s := range selectors {
				if len(denying) > 0 && !s.Matches(&a.Example) {
					narrow(a, s)
				}
			}
		}
	}
	for i := 0; i < len(out); i++ {
		for _, s := range denying {
			if s.Matches(&out[i].Example) {
				narrow(out[i], s)
			}
		}
	}
	if len(out) > limit {
		out = append(out, f.overflow)
	}
	return out
}

// classesOfSelector returns the classes of Pods that selector s could match although the input manifests do not contain
// those Pods. The first case that applies gives the result:
//   - If the selector can match in a namespace that the input lacks, the result is one class for such namespaces.
//   - If the selector matches Pods without labels, the result has one class for each matching namespace of the input.
//   - In all other cases the result is nil.
func (f *classFinder) classesOfSelector(s *policy.Selector) (out []*AbsentClass) {
	if a := f.classOf(s, f.root); a != nil {
		return []*AbsentClass{a}
	}
	if !s.Pods.Matches(labels.Set{}) {
		return nil
	}
	names := []string{s.Namespace}
	if s.Namespace == "" {
		names = lists.SortedKeys(f.namespaces)
	}
	for _, name := range names {
		if s.InNamespace(name, f.namespaces[name]) {
			out = append(out, f.add(&policy.Pod{Namespace: name, NamespaceLabels: f.namespaces[name]}, nil, f.root))
		}
	}
	return out
}

// IsAbsent reports whether the workload only represents a class of Pods that the input manifests do not contain (see
// AbsentClass). Such a workload never runs in the simulation. w may be nil.
func (w *Workload) IsAbsent() bool { return w != nil && w.Assumed != nil && w.Assumed.Class != nil }

// ResolveNamedPorts returns the given ports with each named port replaced by a number. Pod p must be the example of an
// AbsentClass, that is, a Pod that the input manifests do not contain. For each name that the Pod lacks,
// ResolveNamedPorts invents a number and adds it to the Pod's container ports.
func (p *Pod) ResolveNamedPorts(ports []policy.PortRange) (out []policy.PortRange) {
	for _, port := range ports {
		if port.Name != "" {
			i := slices.IndexFunc(p.View.Ports, func(has policy.PortRange) bool { return has.Name == port.Name })
			if i < 0 {
				i = len(p.View.Ports)
				has := policy.Port(uint16(firstNamedPort+i), cmp.Or(port.Protocol, corev1.ProtocolTCP))
				has.Name = port.Name
				p.View.Ports = append(p.View.Ports, has)
			}
			port = policy.Port(p.View.Ports[i].First, p.View.Ports[i].Protocol)
		}
		out = append(out, port)
	}
	return out
}
