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

	"towtank/internal/try/lists"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
)

// A selector also takes Pods that the input does not have, such as one with app=web in any other namespace. This file
// finds a few classes of such Pods, so that if policies let any such Pod through, they let one of these through.

// AbsentClass is Pods that are not in the input, with an example that has no more labels than it must.
type AbsentClass struct {
	ID, Title string
	Example   policy.Pod
	Selector  *policy.Selector // nil for a class in a namespace of the input
	// Wider has all Pods of this class. What it reaches needs no fact of its own here. It is nil for the class of all
	// Pods in other namespaces.
	Wider *AbsentClass
	// IsAssumed is set if the simulation has an assumed Pod just like the example.
	IsAssumed bool
	// Unbounded is set for the class that stands for those beyond maxClasses.
	Unbounded bool
}

// MaxClasses is how many classes the rules of ClusterNetworkPolicies may add to those of some selectors.
const MaxClasses = 512

// anyNamespace is in the names of the classes that are in no namespace of the input.
const anyNamespace = "any-namespace"

// InAnyNamespace reports whether the class asks nothing of the name or the labels of its namespace.
func (a *AbsentClass) InAnyNamespace() bool {
	return a.Selector != nil && a.Example.Namespace == anyNamespace && len(a.Example.NamespaceLabels) == 1
}

// classFinder finds the classes of the rules of some clusters.
type classFinder struct {
	namespaces map[string]labels.Set
	// clusterPolicies are the ClusterNetworkPolicies.
	clusterPolicies []*policy.Policy
	// assumed has the keys of the assumed Pods.
	assumed        map[string]bool
	bySelector     map[string]*AbsentClass
	byExample      map[string]*AbsentClass
	ids            map[string]bool
	root, overflow *AbsentClass
}

// AbsentPods are the classes of some clusters that are compared.
type AbsentPods struct {
	// Clients has, by the name of a workload, the classes that its ingress rules tell apart.
	Clients map[string][]*AbsentClass
	// Plain has, by namespace, the class of its Pods without labels.
	Plain map[string]*AbsentClass
	// Servers are those that the rules in exits tell apart. AnyPorts are the ports of the other rules that may apply.
	Servers  []*AbsentClass
	Exits    []*policy.Rule
	AnyPorts []policy.PortRange
}

// FindAbsent finds the classes of the rules of some clusters. It finds servers only on request.
func FindAbsent(clusters []*Cluster, servers bool) (out AbsentPods) {
	f := &classFinder{namespaces: map[string]labels.Set{}, assumed: map[string]bool{},
		bySelector: map[string]*AbsentClass{}, byExample: map[string]*AbsentClass{}, ids: map[string]bool{}}
	rules := map[string][]*policy.Rule{}
	for _, c := range clusters {
		f.addCluster(c)
		for _, w := range c.Workloads {
			rules[w.Name] = append(rules[w.Name], w.IngressRules()...)
		}
		for _, x := range c.ToPods {
			out.Exits = append(out.Exits, x.Rule)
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
	if servers {
		out.Servers = f.classesOfRules(policy.Egress, out.Exits)
	}
	out.Plain = map[string]*AbsentClass{}
	for _, name := range lists.Sorted(f.namespaces) {
		out.Plain[name] = f.classesOfSelector(policy.PodsIn(name, nil))[0]
	}
	return out
}

// ExampleOf returns the example of a class, with the policies that select it. It is not among the Pods of the cluster.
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
	w := &Workload{ID: a.Title, Name: a.ID, Assumed: &Neighbour{Namespace: view.Namespace, Labels: view.Labels,
		Title: a.Title, Class: a}}
	object := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: view.Namespace, Labels: view.Labels}}
	w.Pods = []*Pod{{Pod: object, Index: len(c.EveryPod) + 1, Key: a.ID, Of: w, View: &view, Weight: 1,
		Input: &plan.Workload{}}}
	return w.Pods[0]
}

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

// requiredNamespaceLabels returns the labels of the namespace of an example, without its name.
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

// classOf returns the class of the Pods that a selector takes in new namespaces, or nil if it takes none there.
func (f *classFinder) classOf(s *policy.Selector, wider *AbsentClass) *AbsentClass {
	a, known := f.bySelector[s.Key]
	if !known && s.Namespaces != nil {
		if example := s.Example(func(name string) bool { return f.namespaces[name] != nil }); example != nil {
			example.Namespace = cmp.Or(example.Namespace, anyNamespace)
			a = f.add(example, s, wider)
		}
		f.bySelector[s.Key] = a
	}
	return a
}

func (f *classFinder) add(example *policy.Pod, s *policy.Selector, wider *AbsentClass) *AbsentClass {
	key := exampleKey(example)
	if f.byExample[key] != nil {
		return f.byExample[key]
	}
	a := &AbsentClass{Example: *example, Selector: s, Wider: wider, IsAssumed: f.assumed[key], Title: "any Pod"}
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

// classesOfRules returns those that some rules of one direction may let through. Each comes after its wider class.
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
	// A Pod gets past a Deny if it leaves its selector, or enters that of an earlier rule. It needs at most one
	// earlier rule of these rules, and one in each tier of its own policies.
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
		for _, a := range out { // those that are added meanwhile are not visited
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

// classesOfSelector returns the class of a selector in new namespaces. If it takes Pods only in namespaces of the input, and
// asks for no label, it returns a class in each of those.
func (f *classFinder) classesOfSelector(s *policy.Selector) (out []*AbsentClass) {
	if a := f.classOf(s, f.root); a != nil {
		return []*AbsentClass{a}
	}
	if !s.Pods.Matches(labels.Set{}) {
		return nil
	}
	names := []string{s.Namespace}
	if s.Namespace == "" {
		names = lists.Sorted(f.namespaces)
	}
	for _, name := range names {
		if s.InNamespace(name, f.namespaces[name]) {
			out = append(out, f.add(&policy.Pod{Namespace: name, NamespaceLabels: f.namespaces[name]}, nil, f.root))
		}
	}
	return out
}

func (w *Workload) IsAbsent() bool { return w != nil && w.Assumed != nil && w.Assumed.Class != nil }

// Declare gives an absent Pod a number for each port that a rule has by name, and returns all ports as numbers.
func (p *Pod) Declare(ports []policy.PortRange) (out []policy.PortRange) {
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
