package fuzz_test

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/lib/slow"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/fuzz/fields"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// For each field of the table, some seed changes the field in the API server, and then has a probe that the changed
// object concerns, and that passes strictly. The test looks at the API server and at the judge, and uses the
// generator's comments only to skip seeds. Without -long, it leaves out the fields that only the later
// parts of a seed change.
func TestSeedsJudgeAfterEachField(t *testing.T) {
	slow.Test(t)
	const seeds = 200
	unjudged := map[string]fields.Field{}
	for _, f := range fields.Table() {
		if f.Exempt == "" && (f.ChangedBy == "" || *long) {
			unjudged[f.Name()] = f
		}
	}
	for seed := uint64(1); seed <= seeds && len(unjudged) > 0; seed++ {
		file, err := fuzz.Generate(seed, fuzz.DefaultConfig())
		if err != nil {
			t.Fatal(err)
		}
		tracker := &fieldTracker{unjudged: unjudged, objects: map[string]fields.Object{}, changes: map[string]change{}}
		options := fuzz.RunOptions{Seed: seed, Observer: tracker}
		options.Hook = func(w *sim.World) { w.Kube.AddObserver(tracker.objectChanged) }
		options.With = func(o runner.Options) runner.Options {
			tracker.judge = o.Judge
			return o
		}
		if !*long {
			options.Stop = 1 + slices.IndexFunc(file.Lines, func(l lang.Line) bool {
				return l.Step.String() == "pod-delete fields/client-a"
			})
			if options.Stop == 0 || !announcesAny(file, unjudged) {
				continue
			}
		}
		if run := fuzz.Do(file, options); run.Wrong != nil || len(run.Findings) > 0 {
			t.Errorf("%v %v\nreplay: towtank replay --seed %d", run.Wrong, run.Findings, seed)
		}
		left := slices.Sorted(maps.Keys(unjudged))
		t.Logf("after seed %d, %d fields are left, such as %q", seed, len(left), left[:min(len(left), 3)])
	}
	for _, name := range slices.Sorted(maps.Keys(unjudged)) {
		t.Errorf("none of %d seeds judges a connection after a change of %s", seeds, name)
	}
}

// announcesAny reports whether a comment in the file says that one of the given fields changes.
func announcesAny(file *lang.File, wanted map[string]fields.Field) bool {
	return slices.ContainsFunc(file.Lines, func(l lang.Line) bool {
		names := strings.Split(strings.TrimPrefix(l.Comment, "# changed: "), ", ")
		return slices.ContainsFunc(names, func(name string) bool { return wanted[name].Path != "" })
	})
}

// fieldTracker observes one run, and deletes the fields from unjudged whose change it has seen judged.
type fieldTracker struct {
	runner.Discard
	unjudged map[string]fields.Field
	judge    *invariant.Judge
	// objects has the last version of each object, also of a deleted one. The key is the kind and the object's key.
	objects map[string]fields.Object
	// changes has the last change of each field in each object that exists.
	changes map[string]change
	passed  int  // the number of passed connections at the last step
	probing bool // the last step was a probe
}

type change struct {
	field, object string
	before, after fields.Object
}

func (t *fieldTracker) objectChanged(e kube.Event) {
	key := string(e.Kind) + " " + e.Key
	if e.Type == kube.Deleted {
		maps.DeleteFunc(t.changes, func(_ string, c change) bool { return c.object == key })
		return
	}
	converted, err := runtime.DefaultUnstructuredConverter.ToUnstructured(e.Object)
	if err != nil {
		panic(err)
	}
	before := t.objects[key]
	after := fields.Object(converted)
	after["kind"] = string(e.Kind)
	t.objects[key] = after
	for name, f := range t.unjudged {
		if before != nil && f.Kind == after.Kind() && !reflect.DeepEqual(before.Get(f.Path), after.Get(f.Path)) {
			t.changes[name+" "+key] = change{name, key, before, after}
		}
	}
}

func (t *fieldTracker) Step(s runner.Step) {
	passed := 0
	for rule, count := range t.judge.Tally() {
		if rule == "service" || rule == "egress-delivery" || rule == "pod-delivery" {
			passed += count.Passed
		}
	}
	step, _ := lang.ParseStep(s.Text)
	probe, isProbe := step.(lang.Probe)
	// The count of the first probe after a settle includes the invariants' own connections.
	if isProbe && t.probing && passed > t.passed {
		c := t.connectionOf(probe, s.Got)
		for _, changed := range t.changes {
			if t.concerns(changed.before, c) || t.concerns(changed.after, c) {
				delete(t.unjudged, changed.field)
			}
		}
	}
	t.passed = passed
	t.probing = isProbe
}

// connection has the objects at the ends of a probe.
type connection struct {
	pods     []fields.Object // the client, the target and the Pod that replied
	services []string        // the keys of the Services that have the dialled address
	leaver   fields.Object   // the client, if it is a Pod and the target is an external host
}

func (t *fieldTracker) connectionOf(p lang.Probe, got runner.Got) (c connection) {
	keyOf := func(a lang.Address) string { return a.Namespace + "/" + a.Name }
	for _, key := range append(slices.Collect(maps.Keys(got.Backends)), keyOf(p.From), keyOf(p.To.Address)) {
		if pod := t.objects["Pod "+key]; pod != nil {
			c.pods = append(c.pods, pod)
		}
	}
	if p.To.Name == "ext" {
		c.leaver = t.objects["Pod "+keyOf(p.From)]
	}
	for _, o := range t.objects {
		addresses := slices.Concat(o.Texts("spec.externalIPs[]"), o.Texts("status.loadBalancer.ingress[].ip"))
		if o.Kind() == "Service" && (o.Key() == keyOf(p.To.Address) || slices.Contains(addresses, p.To.IP.String())) {
			c.services = append(c.services, o.Key())
		}
	}
	return c
}

// concerns reports whether the object o has a say in the connection c.
func (t *fieldTracker) concerns(o fields.Object, c connection) bool {
	anyPod := func(test func(pod fields.Object) bool) bool { return slices.ContainsFunc(c.pods, test) }
	anyEgress := func(paths ...string) bool {
		for _, e := range t.objects {
			names := func(path string) bool { return slices.Contains(e.Texts(path), o.Name()) }
			if e.Kind() == "Egress" && slices.ContainsFunc(paths, names) && t.concerns(e, c) {
				return true
			}
		}
		return false
	}
	switch o.Kind() {
	case "Service":
		return slices.Contains(c.services, o.Key())
	case "EndpointSlice":
		service := o.Text("metadata.namespace") + "/" + o.Text("metadata.labels[kubernetes.io/service-name]")
		return slices.Contains(c.services, service)
	case "Pod":
		return anyPod(func(pod fields.Object) bool { return pod.Key() == o.Key() })
	case "Namespace":
		return anyPod(func(pod fields.Object) bool { return pod.Text("metadata.namespace") == o.Name() })
	case "Node":
		return anyPod(func(pod fields.Object) bool { return pod.Text("spec.nodeName") == o.Name() })
	case "Egress":
		return c.leaver != nil &&
			t.selects(o, "spec.appliedTo.namespaceSelector", "spec.appliedTo.podSelector", c.leaver)
	case "EgressGroup":
		return anyEgress("metadata.name")
	case "ExternalIPPool":
		return anyEgress("spec.externalIPPool", "spec.externalIPPools[]")
	case "IPPool":
		return anyPod(func(pod fields.Object) bool {
			pool := t.objects["IPPool "+o.Name()]
			return slices.Contains(pool.Texts("status.ipAddresses[].ipAddress"), pod.Text("status.podIP"))
		})
	case "NetworkPolicy":
		return anyPod(func(pod fields.Object) bool {
			isLocal := pod.Text("metadata.namespace") == o.Text("metadata.namespace")
			return isLocal && matches(o, "spec.podSelector", pod)
		})
	case "ClusterNetworkPolicy":
		return anyPod(func(pod fields.Object) bool {
			return t.selects(o, "spec.subject.pods.namespaceSelector", "spec.subject.pods.podSelector", pod) &&
				t.selects(o, "spec.subject.namespaces", "spec.subject.pods.podSelector", pod)
		})
	}
	return false
}

// selects reports whether the selectors at the two paths in o match the Pod and its Namespace.
func (t *fieldTracker) selects(o fields.Object, namespacePath, podPath string, pod fields.Object) bool {
	namespace := t.objects["Namespace "+pod.Text("metadata.namespace")]
	return matches(o, namespacePath, namespace) && matches(o, podPath, pod)
}

// matches reports whether the selector at the path in o matches the labels of target. A missing selector matches.
func matches(o fields.Object, path string, target fields.Object) bool {
	var written metav1.LabelSelector
	for _, value := range o.Get(path) {
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(value.(map[string]any), &written); err != nil {
			panic(err)
		}
	}
	set := labels.Set{}
	for _, all := range target.Get("metadata.labels") {
		for key, value := range all.(map[string]any) {
			set[key] = value.(string)
		}
	}
	selector, err := metav1.LabelSelectorAsSelector(&written)
	return err == nil && selector.Matches(set)
}
