package reach

import (
	"cmp"
	"fmt"
	"maps"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/policy"
)

// A selector also takes Pods that the input does not have, such as one with app=web in any other namespace. This file
// finds a few classes of such Pods, so that if policies let any such Pod through, they let one of these through.

// absentClass is Pods that are not in the input, with an example that has no more labels than it must.
type absentClass struct {
	id, title string
	example   policy.Pod
	selector  *policy.Selector // nil for a class in a namespace of the input
	// wider has all Pods of this class. What it reaches needs no fact of its own here. It is nil for the class of all
	// Pods in other namespaces.
	wider *absentClass
	// isAssumed is set if the simulation has an assumed Pod just like the example.
	isAssumed bool
	// unbounded is set for the class that stands for those beyond maxClasses.
	unbounded bool
}

// maxClasses is how many classes the rules of ClusterNetworkPolicies may add to those of some selectors.
const maxClasses = 512

// anyNamespace is in the names of the classes that are in no namespace of the input.
const anyNamespace = "any-namespace"

// inAnyNamespace reports whether the class asks nothing of the name or the labels of its namespace.
func (a *absentClass) inAnyNamespace() bool {
	return a.selector != nil && a.example.Namespace == anyNamespace && len(a.example.NamespaceLabels) == 1
}

// classFinder finds the classes of the rules of some clusters.
type classFinder struct {
	namespaces map[string]labels.Set
	// tiered are the ClusterNetworkPolicies.
	tiered []*policy.Policy
	// assumed has the keys of the assumed Pods.
	assumed          map[string]bool
	bySelector       map[string]*absentClass
	byExample        map[string]*absentClass
	ids              map[string]bool
	root, beyondMost *absentClass
}

func (q *asked) findAbsent(clusters []*cluster) {
	f := &classFinder{namespaces: map[string]labels.Set{}, assumed: map[string]bool{},
		bySelector: map[string]*absentClass{}, byExample: map[string]*absentClass{}, ids: map[string]bool{}}
	rules := map[string][]*policy.Rule{}
	var exits []*policy.Rule
	for _, c := range clusters {
		f.read(c)
		for _, w := range c.workloads {
			rules[w.name] = append(rules[w.name], w.ingressRules()...)
		}
		for _, x := range c.index.toPods {
			exits = append(exits, x.Rule)
		}
		for _, x := range c.index.toAddresses {
			q.anyPorts = append(q.anyPorts, x.Ports...)
		}
	}
	for _, p := range f.tiered {
		for _, r := range p.Rules[policy.Ingress] {
			q.anyPorts = append(q.anyPorts, r.Ports...)
		}
	}
	f.root = f.classOf(policy.PodsOf(nil, nil), nil)
	f.beyondMost = &absentClass{id: assumedPrefix + anyNamespace + "/others", title: "other Pods in other namespaces",
		example: f.root.example, selector: f.root.selector, wider: f.root, unbounded: true}
	q.absentClients = map[string][]*absentClass{}
	for _, c := range clusters {
		for _, w := range c.workloads {
			q.absentClients[w.name] = f.classes(policy.Ingress, rules[w.name])
		}
	}
	if q.everyPort {
		q.absentServers, q.exits = f.classes(policy.Egress, exits), exits
	}
}

func (f *classFinder) read(c *cluster) {
	created := map[string]bool{}
	for _, w := range c.workloads {
		if n := w.assumed; n != nil && !n.twin {
			example := policy.Pod{Namespace: n.namespace, Labels: n.labels}
			if n.namespaceLabels != nil && !n.namespaceLabels.Has(corev1.LabelMetadataName) {
				example.Namespace, example.NamespaceLabels = anyNamespace, n.namespaceLabels
			}
			f.assumed[exampleKey(&example)] = true
		}
		if n := w.assumed; n != nil && n.namespaceLabels != nil && !n.namespaceLabels.Has(corev1.LabelMetadataName) {
			created[n.namespace] = true
		}
	}
	for name, has := range c.namespaces {
		if f.namespaces[name] == nil && !created[name] {
			f.namespaces[name] = has
		}
	}
	for _, p := range c.index.all {
		if p.Tier != policy.Namespaced {
			f.tiered = append(f.tiered, p)
		}
	}
}

// askedLabels returns the labels of the namespace of an example, without its name.
func askedLabels(p *policy.Pod) labels.Set {
	if p.Namespace != anyNamespace {
		return nil
	}
	has := maps.Clone(p.NamespaceLabels)
	delete(has, corev1.LabelMetadataName)
	return has
}

func exampleKey(p *policy.Pod) string {
	return fmt.Sprint(p.Namespace, " ", askedLabels(p), " ", p.Labels)
}

// classOf returns the class of the Pods that a selector takes in new namespaces, or nil if it takes none there.
func (f *classFinder) classOf(s *policy.Selector, wider *absentClass) *absentClass {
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

func (f *classFinder) add(example *policy.Pod, s *policy.Selector, wider *absentClass) *absentClass {
	key := exampleKey(example)
	if f.byExample[key] != nil {
		return f.byExample[key]
	}
	a := &absentClass{example: *example, selector: s, wider: wider, isAssumed: f.assumed[key], title: "any Pod"}
	if len(example.Labels) > 0 {
		a.title += " with " + example.Labels.String()
	}
	namespace := example.Namespace
	switch asked := askedLabels(example); {
	case len(asked) > 0:
		namespace, a.title = "any-"+slug(asked), a.title+" in a namespace with "+asked.String()
	case namespace == anyNamespace:
		a.title += " in another namespace"
	default:
		a.title += " in namespace " + namespace
	}
	base := assumedPrefix + namespace + "/" + strings.TrimSuffix("any-"+slug(example.Labels), "-")
	a.id = base
	for i := 2; f.ids[a.id]; i++ {
		a.id = fmt.Sprint(base, "-", i)
	}
	f.ids[a.id], f.byExample[key] = true, a
	return a
}

// classes returns those that some rules of one direction may let through. Each comes after its wider class.
func (f *classFinder) classes(d policy.Direction, rules []*policy.Rule) []*absentClass {
	out, has := []*absentClass{f.root}, map[*absentClass]bool{nil: true, f.root: true}
	var keep func(a *absentClass)
	keep = func(a *absentClass) {
		if !has[a] {
			keep(a.wider)
			has[a], out = true, append(out, a)
		}
	}
	// A Pod gets past a Deny if it leaves its selector, or enters that of an earlier rule. It needs at most one
	// earlier rule of these rules, and one in each tier of its own policies.
	var denying []*policy.Selector
	var helping [3][]*policy.Selector
	for _, r := range rules {
		for _, s := range r.Pods {
			switch r.Action {
			case policy.Deny:
				denying = append(denying, s)
			case policy.Pass:
				helping[0] = append(helping[0], s)
			default:
				for _, narrower := range append(s.ByValue(), s) {
					for _, a := range f.selected(narrower) {
						keep(a)
					}
				}
			}
		}
	}
	for _, p := range f.tiered {
		for _, r := range p.Rules[1-d] {
			switch {
			case !r.Everybody && len(r.Pods) == 0 && r.Networks.IsEmpty():
			case r.Action == policy.Deny:
				denying = union(denying, p.Subject)
			case p.Tier == policy.Admin:
				helping[1] = union(helping[1], p.Subject)
			default:
				helping[2] = union(helping[2], p.Subject)
			}
		}
	}
	most := len(out) + maxClasses
	narrow := func(a *absentClass, by *policy.Selector) {
		if a.selector != nil && len(out) <= most {
			for _, part := range a.selector.Split(by) {
				keep(f.classOf(part, a))
			}
		}
	}
	for _, selectors := range helping {
		for _, a := range out { // those that are added meanwhile are not visited
			for _, s := range selectors {
				if len(denying) > 0 && !s.Matches(&a.example) {
					narrow(a, s)
				}
			}
		}
	}
	for i := 0; i < len(out); i++ {
		for _, s := range denying {
			if s.Matches(&out[i].example) {
				narrow(out[i], s)
			}
		}
	}
	if len(out) > most {
		out = append(out, f.beyondMost)
	}
	return out
}

// selected returns the class of a selector in new namespaces. If it takes Pods only in namespaces of the input, and
// asks for no label, it returns a class in each of those.
func (f *classFinder) selected(s *policy.Selector) (out []*absentClass) {
	if a := f.classOf(s, f.root); a != nil {
		return []*absentClass{a}
	}
	if !s.Pods.Matches(labels.Set{}) {
		return nil
	}
	names := []string{s.Namespace}
	if s.Namespace == "" {
		names = sorted(f.namespaces)
	}
	for _, name := range names {
		if s.InNamespace(name, f.namespaces[name]) {
			out = append(out, f.add(&policy.Pod{Namespace: name, NamespaceLabels: f.namespaces[name]}, nil, f.root))
		}
	}
	return out
}
