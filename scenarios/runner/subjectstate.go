package runner

import (
	"bytes"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// checkState reports why an expectation about the state of the cluster could not have failed. Such expectations are the
// ones that something is absent. The step has run, with the result s.
func (x *subjects) checkState(step lang.Step, s *Step) {
	isZero := func(count *int) bool { return count != nil && *count == 0 }
	switch st := step.(type) {
	case lang.ExpectStatus:
		if isZero(st.Count) {
			x.checkObjectName(st.Object)
		}
		return // it reads the API, which needs no time to change
	case lang.ExpectEvent:
		if isZero(st.Count) {
			x.checkObjectName(st.Object)
		}
	case lang.ExpectOwner:
		x.standbys.KnowsHolder = true
		x.Later(x.checkHeldAddress(st.IP))
	case lang.ExpectWrites:
		x.checkObjectName(st.Unit)
		x.checkNodeRuns(st.Node)
	case lang.ExpectObjects:
		if st.Count == 0 {
			x.checkObjectName(st.Unit)
			x.checkNodeRuns(st.Node)
		}
	case lang.ExpectClean:
		x.checkNodeRuns(st.Node)
	case lang.ExpectDump:
		x.checkDumpText(st)
	case lang.ExpectRecords:
		x.checkRecordValues(st)
	case lang.Observe:
		x.checkNodeRuns(st.Node)
	case lang.CNI:
		x.checkNodeRuns(st.Node)
		return
	case lang.Apply, lang.StreamStop:
		return
	}
	unseen := x.unseenChange
	if _, countsWrites := step.(lang.ExpectWrites); countsWrites && !x.hasRunSinceChange {
		unseen = x.lastChange // it may also be the start of an agent
	}
	// A Go test gets a warning of its own, which also covers the writes of its clients.
	if hasExpectation(step) && unseen.line != 0 && x.Caller == nil && s.Outcome != Fail {
		x.Lacks(subject.Unsettled.Textf("no time has passed since %s, so the nodes have not acted on it", unseen))
	}
}

// checkObjectName reports an object that never exists. It ignores an empty name, and the name *.
func (x *subjects) checkObjectName(ref lang.ObjectRef) {
	ref, err := x.resolver.resolveObject(ref)
	if err != nil || ref.Name == "" || ref.Name == "*" {
		return
	}
	kind, err := kube.KindNamed(ref.Kind)
	// To show that a rejected object was not stored is a fair check.
	wasRejected := slices.ContainsFunc(x.rejected, func(m []byte) bool { return bytes.Contains(m, []byte(ref.Name)) })
	if err == nil && !wasRejected {
		x.Later(x.history.Exists(kind, kube.Key(kind, ref.Namespace, ref.Name)))
	}
}

// checkHeldAddress returns a Check that reports an address which no node could have held.
func (x *subjects) checkHeldAddress(ip netip.Addr) subject.Check {
	if len(x.tank.Holders(ip)) > 0 {
		x.history.AddAddresses(ip)
		return nil
	}
	return x.history.Requested(ip)
}

// checkNodeRuns reports a step that looks only at nodes which are off.
func (x *subjects) checkNodeRuns(ref lang.NodeRef) {
	nodes, err := x.resolver.nodesOf(ref)
	runs := func(n Machine) bool { return !x.conditions.IsOff(n.Name) }
	if err == nil && !slices.ContainsFunc(nodes, runs) {
		x.Lacks(subject.NodeIsOff.Textf("%s is off", ref))
	}
}

// absentTexts returns the texts that the steps expect a dump to lack.
func absentTexts(steps []lang.Instance) map[string]bool {
	wasSeen := map[string]bool{}
	for i := range steps {
		if st, is := steps[i].Step.(lang.ExpectDump); is && st.Lacks {
			wasSeen[st.Text] = false
		}
	}
	return wasSeen
}

// lookForAbsentTexts records which of the absent texts the nodes have now. A dump of a real node takes time, and so
// would change the test.
func (x *subjects) lookForAbsentTexts() {
	wasSeen := x.absentTexts
	_, isSimulated := x.tank.(simulator)
	texts := slices.DeleteFunc(slices.Sorted(maps.Keys(wasSeen)), func(text string) bool { return wasSeen[text] })
	if !isSimulated || len(texts) == 0 {
		return
	}
	for _, n := range x.tank.Nodes() {
		for _, section := range []string{"host", "switch"} {
			dump, _ := x.tank.Dump(n.Name, section) // the simulator returns no error
			for _, text := range texts {
				wasSeen[text] = wasSeen[text] || strings.Contains(dump, text)
			}
		}
	}
}

func (x *subjects) checkDumpText(st lang.ExpectDump) {
	x.checkNodeRuns(st.Node)
	if !st.Lacks {
		return
	}
	_, isSimulated := x.tank.(simulator)
	if _, isFollowed := x.absentTexts[st.Text]; isFollowed && isSimulated {
		f := subject.TextNeverSeen.Textf("no node ever had the text %q, so the line cannot fail", st.Text)
		x.Later(f.Unless(func() bool { return x.absentTexts[st.Text] }))
	}
}

// recordChoices has the values that a field of a connection record can have, for the fields with a fixed set.
var recordChoices = map[string][]string{
	"verdict":   {"allowed", "audited", "dropped", "rejected"},
	"direction": {"ingress", "egress"},
	"protocol":  {"TCP", "UDP", "SCTP", "ICMP", "ICMPv6"},
}

// recordKinds has the kinds of the objects that the fields of a connection record name.
var recordKinds = map[string]kube.Kind{
	"node":             kube.KindNode,
	"service":          kube.KindService,
	"client.node":      kube.KindNode,
	"server.node":      kube.KindNode,
	"client.namespace": kube.KindNamespace,
	"server.namespace": kube.KindNamespace,
	"client.pod":       kube.KindPod,
	"server.pod":       kube.KindPod,
}

// checkRecordValues reports a value that no record can have, if the step passes for that reason.
func (x *subjects) checkRecordValues(st lang.ExpectRecords) {
	wantsNone := st.Count != nil && *st.Count == 0
	if wantsNone {
		x.checkNodeRuns(st.Node)
	}
	for _, field := range st.Fields {
		for _, value := range field.Of {
			if value != "" && (wantsNone || field.Not) {
				x.Later(x.checkRecordValue(field.Path, value))
			}
		}
	}
}

func (x *subjects) checkRecordValue(field, value string) subject.Check {
	history := x.history
	isNumber := strings.Trim(value, "0123456789") == "" // other protocols have their numbers
	if choices := recordChoices[field]; choices != nil && !slices.Contains(choices, value) && !isNumber {
		return subject.ImpossibleValue.Textf("no record can have %s=%s, allowed: %s", field, value,
			strings.Join(choices, ", ")).Check()
	}
	if word, key, _ := strings.Cut(value, " "); field == "policy" {
		if kind, err := kube.KindNamed(word); err == nil {
			return history.Exists(kind, key)
		}
		return subject.ImpossibleValue.Textf(`no record can have policy=%s, allowed: "KIND NAME", such as %q`, value,
			"NetworkPolicy default/db").Check()
	}
	switch kind := recordKinds[field]; kind {
	case "":
		return nil
	case kube.KindPod: // a record has the namespace in another field
		return subject.NeverExisted.Textf("there has never been a Pod with the name %s", value).Unless(func() bool {
			return slices.ContainsFunc(history.Keys(kind), func(key string) bool { return path.Base(key) == value })
		})
	default:
		return history.Exists(kind, value)
	}
}

// checkApplied records the results of an apply step, whose manifest is data and whose error is err. It reports policies
// that select no Pod, and an expected error that is probably not the one that the author meant.
func (x *subjects) checkApplied(st lang.Apply, data []byte, results []kube.Result, err error) {
	if x == nil {
		return
	}
	x.standbys.Applied(results)
	if st.Expect == nil {
		x.Later(x.selectors.Add(results))
		return
	}
	if err == nil || !st.Expect.Fail {
		return
	}
	x.rejected = append(x.rejected, data)
	var unreadable error
	x.tank.API(func(k *kube.Cluster) { unreadable = k.CheckReadable(data, st.File) })
	if st.Expect.Text == "" && (unreadable != nil || apierrors.IsNotFound(err)) {
		first, _, _ := strings.Cut(err.Error(), "\n")
		x.Lacks(subject.OtherError.Textf("the object was rejected before its values were validated (%s)", first))
	}
}
