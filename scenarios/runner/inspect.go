package runner

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner/table"
	"towtank/sim"
	"towtank/sim/kube"
)

// runInspectionStep runs the steps trace, get and dump, and all expect-* steps except expect-records.
func (r *Runner) runInspectionStep(st lang.Step, s *Step) error {
	s.Want = expectationOf(st)
	switch t := st.(type) {
	case lang.ExpectOwner:
		return r.expectOwner(t, s)
	case lang.ExpectStatus:
		return r.expectStatus(t, s)
	case lang.ExpectEvent:
		return r.expectEvent(t, s)
	case lang.ExpectWrites:
		return r.expectWrites(t, s)
	case lang.ExpectClean:
		return r.forEachNode(t.Node, func(node string) error {
			for _, why := range r.tank.Invariants().Clean(node) {
				s.fail("%s: %s", node, why)
			}
			return nil
		})
	case lang.ExpectObjects:
		var err error
		if t.Unit, err = r.resolver.resolveObject(t.Unit); err != nil {
			return err
		}
		return r.forEachNode(t.Node, func(node string) error {
			objs, err := r.tank.Objects(node, unitMatch(t.Unit))
			if err != nil {
				return err
			}
			s.Got.Value = fmt.Sprint(len(objs))
			if len(objs) != t.Count {
				text := objs[:min(len(objs), 20)]
				s.fail("%s: want %d objects of %s/%s, got %d\n%s", node, t.Count, t.Unit.Kind, t.Unit, len(objs),
					strings.Join(text, "\n"))
			}
			return nil
		})
	case lang.ExpectDump:
		return r.forEachNode(t.Node, func(node string) error {
			text, err := r.tank.Dump(node, t.Where)
			if err != nil {
				return err
			}
			has := strings.Contains(text, t.Text)
			if has == t.Lacks {
				s.fail("%s: the dump of the %s %s %q", node, t.Where, map[bool]string{true: "has", false: "lacks"}[has],
					t.Text)
			}
			return nil
		})
	case lang.Trace:
		f, err := r.resolver.flow(t.From, t.To, t.Flow)
		if err != nil {
			return r.failOrAbort(s, err)
		}
		s.Outcome = Info
		s.Got, s.Trace = r.trace(f)
		if verdict := sim.Verdict(s.Got.Verdict); verdict != "" && verdict != sim.OK {
			s.setReason(r.explainer.explainConnection(t.From, t.To, nil, f, sim.Result{Verdict: verdict}, s.Trace))
		}
		return nil
	case lang.Get:
		return r.showObjects(t, s)
	case lang.Dump:
		s.Outcome = Info
		return r.forEachNode(t.Node, func(node string) error {
			text, err := r.tank.Dump(node, t.What)
			s.Detail += text
			return err
		})
	}
	return callErrorf("%s is not known to the runner", lang.Command(st))
}

// showObjects runs a get step, which prints API objects like kubectl get.
func (r *Runner) showObjects(t lang.Get, s *Step) error {
	kind, err := kube.KindNamed(t.Object.Kind)
	if err != nil {
		return asInvalidStep(err)
	}
	if kind == kube.KindEvent {
		if t.YAML {
			return callErrorf("get events: found yaml, allowed: the table, without it")
		}
		return r.showEvents(t.Object, s)
	}
	if !t.On.IsZero() {
		return r.showService(t, s)
	}
	if t.Object, err = r.resolver.resolveObject(t.Object); err != nil {
		return err
	}
	list := r.resolver.list(kind)
	if t.Object.Name != "" {
		o, err := r.resolver.get(kind, t.Object.Namespace, t.Object.Name)
		if err != nil {
			return callErrorf("%w%s", err, r.resolver.spellingHint(kind, t.Object.String()))
		}
		list = []runtime.Object{o}
	}
	s.Outcome = Info
	if !t.YAML {
		s.Detail = table.Objects(kind, list)
		if kind == kube.KindEndpoints && len(list) == 0 {
			s.Detail += "Services have EndpointSlices here: get endpointslices\n"
		}
		return nil
	}
	for _, o := range list {
		o = o.DeepCopyObject()
		o.GetObjectKind().SetGroupVersionKind(schema.FromAPIVersionAndKind(kind.APIVersion(), string(kind)))
		data, err := yaml.Marshal(o)
		if err != nil {
			return err
		}
		s.Detail += "---\n" + string(data)
	}
	s.Detail = strings.TrimPrefix(s.Detail, "---\n")
	return nil
}

// showService runs a get step that has the option on=NODE. It prints how the agent of that node implements a Service.
func (r *Runner) showService(t lang.Get, s *Step) error {
	node, err := r.resolver.node(t.On)
	if err != nil {
		return asInvalidStep(err)
	}
	var client netip.Addr
	if t.From != (lang.Address{}) {
		ips, err := r.resolver.addresses(t.From)
		if err != nil {
			return asInvalidStep(err)
		}
		client = ips[0]
	}
	svc, err := r.tank.Service(node.Name, t.Object.String(), client)
	if err != nil {
		return asInvalidStep(err)
	}
	if len(svc.Objects) == 0 {
		hint := r.resolver.spellingHint(kube.KindService, t.Object.String())
		return callErrorf("%s has no Service %s%s", node.Name, t.Object, hint)
	}
	var b strings.Builder
	svc.Print(&b)
	s.Outcome, s.Detail = Info, b.String()
	return nil
}

// showEvents stores a table of Kubernetes Events in s.Detail. If ref names an object, the table has only the Events
// about objects with that namespace and name. If ref has no name, the table has all Events.
func (r *Runner) showEvents(ref lang.ObjectRef, s *Step) error {
	var events []kube.RecordedEvent
	r.tank.API(func(k *kube.Cluster) { events = k.AllEvents() })
	if ref.Name != "" {
		events = slices.DeleteFunc(events, func(e kube.RecordedEvent) bool {
			return e.Name != ref.Name || (e.Namespace != "" && e.Namespace != ref.Namespace)
		})
	}
	s.Outcome = Info
	s.Detail = table.Events(events)
	return nil
}

// expectationOf returns the expectation of the step st, as the map for Step.Want. The key "expect" holds the step's
// text without the command and without the node or object that it checks. It covers stream-stop and most expect-*
// steps, and returns nil for other steps.
func expectationOf(st lang.Step) map[string]string {
	text := st.String()
	words := 2
	switch st.(type) {
	case lang.ExpectStatus, lang.ExpectEvent:
		words = 3
	case lang.ExpectWrites, lang.ExpectObjects, lang.ExpectDump:
	case lang.ExpectClean:
		return map[string]string{"expect": "clean"}
	case lang.StreamStop:
		if _, expect, ok := strings.Cut(text, " expect "); ok {
			return map[string]string{"expect": expect}
		}
		return nil
	default:
		return nil
	}
	parts := strings.SplitN(text, " ", words+1)
	return map[string]string{"expect": parts[len(parts)-1]}
}

// forEachNode calls the given function with the name of the node that ref refers to. If ref is *, it calls the function
// for every node, and stops at the first error.
func (r *Runner) forEachNode(ref lang.NodeRef, look func(node string) error) error {
	list, err := r.resolver.nodesOf(ref)
	if err != nil {
		return invalidStepError{err}
	}
	for _, n := range list {
		if err := look(n.Name); err != nil {
			return asInvalidStep(err)
		}
	}
	return nil
}

func (r *Runner) expectOwner(t lang.ExpectOwner, s *Step) error {
	holders := r.tank.Holders(t.IP)
	s.Want = map[string]string{"node": t.Nodes()}
	s.Got.Value = strings.Join(holders, ",")
	if len(holders) > 0 {
		// This is deferred, because the step may compare with the name's last node.
		defer r.resolver.keepNode(t.As, holders[0])
	}
	var names []string
	var unresolved error
	for _, of := range t.Of {
		switch of.Name {
		case lang.NoNode:
			if len(holders) == 0 {
				return nil
			}
			names = append(names, "no node")
		case lang.AnyNode:
			if len(holders) == 1 {
				return nil
			}
			names = append(names, "exactly one node")
		default:
			n, err := r.resolver.node(of)
			if err != nil {
				unresolved = errors.Join(unresolved, err)
				continue
			}
			if len(holders) == 1 && holders[0] == n.Name {
				return nil
			}
			names = append(names, n.Name+" alone")
		}
	}
	if unresolved != nil {
		return invalidStepError{unresolved}
	}
	s.fail("want %s to hold %s, got: %s", strings.Join(names, " or "), t.IP, orNobody(holders))
	s.setReason(r.explainer.explainHolders(t.IP))
	return nil
}

func orNobody(list []string) string {
	if len(list) == 0 {
		return "nobody"
	}
	return strings.Join(list, ", ")
}

func (r *Runner) expectStatus(t lang.ExpectStatus, s *Step) error {
	k, err := kube.KindNamed(t.Object.Kind)
	if err != nil {
		return invalidStepError{err}
	}
	for _, f := range t.Fields {
		if err := kube.CheckField(k, f.Path); err != nil {
			return invalidStepError{err}
		}
	}
	if t.Object, err = r.resolver.resolveObject(t.Object); err != nil {
		return err
	}
	objs := r.objectsNamed(k, t.Object)
	matching := 0
	var firstWhy string
	var reason failure.Reason
	for _, o := range objs {
		why := ""
		for _, f := range t.Fields {
			got, err := kube.Field(o, f.Path)
			if err != nil {
				return invalidStepError{err}
			}
			in := slices.Contains(f.Of, got)
			if in == f.Not {
				op := "="
				if f.Not {
					op = "!="
				}
				why = fmt.Sprintf("want %s%s%s, got %q", f.Path, op, strings.Join(f.Of, "|"), got)
				if !reason.Found() {
					reason = r.explainer.explainField(o, f.Path, got)
				}
				break
			}
		}
		if why == "" {
			matching++
		} else if firstWhy == "" {
			firstWhy = why
		}
	}
	s.Got.Value = fmt.Sprintf("%d of %d", matching, len(objs))
	switch {
	case t.Count != nil && matching != *t.Count:
		s.fail("want %d matching objects, got %d of %d; %s", *t.Count, matching, len(objs), firstWhy)
	case t.Count == nil && (matching < len(objs) || len(objs) == 0):
		if len(objs) == 0 {
			firstWhy = fmt.Sprintf("there is no %s %s", t.Object.Kind, t.Object)
		}
		s.fail("%s", firstWhy)
	}
	if s.Outcome == Fail {
		reason.Cause = failure.FieldMismatch.Of(matching, reason.Cause)
		s.setReason(reason)
	}
	return nil
}

func (r *Runner) objectsNamed(k kube.Kind, ref lang.ObjectRef) []runtime.Object {
	if ref.Name == "*" {
		return r.resolver.list(k)
	}
	o, err := r.resolver.get(k, ref.Namespace, ref.Name)
	if err != nil {
		return nil // the caller reports a missing object as a failed expectation
	}
	return []runtime.Object{o}
}

func (r *Runner) expectEvent(t lang.ExpectEvent, s *Step) error {
	k, err := kube.KindNamed(t.Object.Kind)
	if err != nil {
		return invalidStepError{err}
	}
	if t.Object, err = r.resolver.resolveObject(t.Object); err != nil {
		return err
	}
	n := 0
	var others []string
	var events []kube.RecordedEvent
	r.tank.API(func(c *kube.Cluster) { events = c.Events(k, t.Object.Namespace, t.Object.Name) })
	for _, e := range events {
		if e.Reason == t.Reason {
			n += e.Count
		} else {
			others = append(others, e.Reason)
		}
	}
	s.Got.Value = fmt.Sprint(n)
	want := "at least one"
	bad := n == 0
	if t.Count != nil {
		want = fmt.Sprint(*t.Count)
		bad = n != *t.Count
	}
	if bad {
		s.fail("want %s Event %s, got %d (others: %s)", want, t.Reason, n, strings.Join(others, ", "))
		if len(r.objectsNamed(k, t.Object)) == 0 {
			s.setReason(failure.NoObject.Of().Textf("%s %s does not exist", k, t.Object))
		}
	}
	return nil
}

func (r *Runner) expectWrites(t lang.ExpectWrites, s *Step) error {
	var err error
	if t.Unit, err = r.resolver.resolveObject(t.Unit); err != nil {
		return err
	}
	var matchUnits func([]string) bool
	if t.Unit.Name != "" {
		m := unitMatch(t.Unit)
		matchUnits = func(units []string) bool { return slices.ContainsFunc(units, m) }
	}
	return r.forEachNode(t.Node, func(node string) error {
		got, err := r.tank.Writes(node, matchUnits)
		if err != nil {
			return err
		}
		s.Got.Writes = got.Count
		for _, b := range []struct {
			name string
			*lang.Bound
		}{{"switch", t.Switch}, {"host", t.Host}, {"api", t.API}, {"packet-in", t.PacketIn}} {
			if b.Bound != nil && !b.Holds(got.Count[b.name]) {
				summary := fmt.Sprintf("%s: want %s, got %d", node, formatBound(b.name, b.Bound), got.Count[b.name])
				lines := append([]string{summary}, got.First[b.name]...)
				s.fail("%s", strings.Join(lines, "\n  "))
			}
		}
		return nil
	})
}

// unitMatch returns a predicate that reports whether a unit, given by name, belongs to the Kubernetes object u. A unit
// is a group of flows, routes and rules that an agent installs together.
func unitMatch(u lang.ObjectRef) func(string) bool {
	return func(unit string) bool { return sim.UnitBelongs(unit, u.Kind, u.Namespace, u.Name) }
}

// formatBound formats an expected count in scenario syntax, such as switch=2 or lost<=0.
func formatBound(name string, b *lang.Bound) string {
	if b.AtMost {
		return name + b.String()
	}
	return name + "=" + b.String()
}
