// Package stepdeps finds out how the steps of a scenario depend on each other, without running them. The shrinker uses
// it to remove all steps of an object at once, and to keep the steps that an expectation depends on. Start with Read
// and OfLast.
package stepdeps

import (
	"encoding/json"
	"reflect"
	"regexp"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Object is something that steps refer to by name: a Kubernetes object, an external host, or a connection.
type Object struct {
	Kind            kube.Kind
	Namespace, Name string
}

// The kinds of objects that Kubernetes does not have.
const (
	kindExternal   kube.Kind = "external host"
	kindConnection kube.Kind = "connection" // also a stream, or a probe with a name
)

// Step is a step of a scenario, with the objects that it concerns.
type Step struct {
	lang.Step
	// Changes has one entry for each object that the step creates, changes or deletes.
	Changes []Change
	// Mentions lists the objects that the step changes or needs.
	Mentions []Object
}

// Change is what a step does to one object.
type Change struct {
	Object Object
	// text identifies the change, so that two scenarios can be compared. For a manifest, it includes the object's
	// document.
	text string
	// content is that document, or the body of a patch.
	content map[string]any
}

// Read describes each line of f, which must all be single steps.
func Read(f *lang.File) []Step {
	manifests := map[string][]byte{}
	for _, m := range f.Files {
		manifests[m.Name] = m.Data
	}
	steps := make([]Step, len(f.Lines))
	for i, line := range f.Lines {
		s := Step{Step: line.Step, Changes: changesOf(line.Step, manifests)}
		s.mentionReferences(reflect.ValueOf(line.Step))
		for _, c := range s.Changes {
			s.mention(c.Object)
			if pool, _, _ := unstructured.NestedString(c.content, "spec", "externalIPPool"); pool != "" {
				s.mention(Object{Kind: kube.KindExternalIPPool, Name: pool})
			}
		}
		steps[i] = s
	}
	return steps
}

// mention adds the object o, and its namespace, to s.Mentions.
func (s *Step) mention(o Object) {
	if o.Name == "" || slices.Contains(s.Mentions, o) {
		return
	}
	s.Mentions = append(s.Mentions, o)
	s.mention(Object{Kind: kube.KindNamespace, Name: o.Namespace})
}

// mentionReferences adds the objects that v, a step or one of its fields, refers to. It goes by the types of the
// fields, so it needs no change for a new command.
func (s *Step) mentionReferences(v reflect.Value) {
	switch ref := v.Interface().(type) {
	case lang.Address:
		s.mention(objectAt(ref))
	case lang.PodRef:
		s.mention(podOf(ref))
	case lang.ObjectRef:
		s.mention(objectOf(ref))
	case lang.NodeRef:
		s.mention(Object{Kind: kube.KindNode, Name: ref.Name})
	case lang.SameAs:
		s.mention(Object{Kind: kindConnection, Name: ref.Name})
	}
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			s.mentionReferences(v.Elem())
		}
	case reflect.Slice:
		for i := range v.Len() {
			s.mentionReferences(v.Index(i))
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				s.mentionReferences(value)
			}
		}
	}
}

// objectAt returns the object that has the address a. It is zero for an IP literal and for the addresses of nodes.
func objectAt(a lang.Address) Object {
	if pod, isPod := a.Pod(); isPod {
		return podOf(pod)
	}
	switch {
	case a.IsService():
		return Object{kube.KindService, a.Namespace, a.Name}
	case a.Kind == lang.AddrEgress:
		return Object{Kind: kube.KindEgress, Name: a.Name}
	case a.Kind == lang.AddrExternal:
		return Object{Kind: kindExternal, Name: a.Name}
	}
	return Object{}
}

// podOf returns the Pod that ref names. For backend/NAME, it returns the connection that determines the Pod.
func podOf(ref lang.PodRef) Object {
	if ref.Backend != "" {
		return Object{Kind: kindConnection, Name: ref.Backend}
	}
	return Object{kube.KindPod, ref.Namespace, ref.Name}
}

func objectOf(ref lang.ObjectRef) Object {
	kind, err := kube.KindNamed(ref.Kind)
	if err != nil {
		kind = kube.Kind(ref.Kind)
	}
	if kind == kube.KindPod && ref.Namespace == "backend" {
		return Object{Kind: kindConnection, Name: ref.Name}
	}
	if ref.Namespace == "" && kind.Namespaced() {
		ref.Namespace = "default"
	}
	return Object{kind, ref.Namespace, ref.Name}
}

// changesOf returns the changes that the step st makes. manifests holds the scenario's files by name.
func changesOf(st lang.Step, manifests map[string][]byte) []Change {
	c := Change{text: st.String()}
	switch st := st.(type) {
	case lang.Apply:
		return changesIn("apply", manifests[st.File])
	case lang.Delete:
		if st.File != "" {
			return changesIn("delete", manifests[st.File])
		}
		c.Object = objectOf(st.Object)
	case lang.Patch:
		c.Object = objectOf(st.Object)
		_ = json.Unmarshal([]byte(st.JSON), &c.content) // a JSON patch is a list, and has no content then
	case lang.Restart:
		c.Object = objectOf(st.Object)
	case lang.NodeCordon:
		c.Object = Object{Kind: kube.KindNode, Name: st.Node.Name}
	case lang.NodeUncordon:
		c.Object = Object{Kind: kube.KindNode, Name: st.Node.Name}
	default:
		c.Object = subjectOf(st)
	}
	if c.Object.Name == "" {
		return nil
	}
	return []Change{c}
}

// subjectOf returns the object that a step without a manifest changes, or the zero Object.
func subjectOf(st lang.Step) Object {
	connection := func(name string) Object { return Object{Kind: kindConnection, Name: name} }
	switch st := st.(type) {
	case lang.Pod:
		return Object{kube.KindPod, st.Namespace, st.Name}
	case lang.PodStart:
		return podOf(st.Pod)
	case lang.PodStop:
		return podOf(st.Pod)
	case lang.PodDelete:
		return podOf(st.Pod)
	case lang.PodReady:
		return podOf(st.Pod)
	case lang.PodTerminate:
		return podOf(st.Pod)
	case lang.CNI:
		return podOf(st.Pod)
	case lang.Endpoints:
		return Object{kube.KindService, st.Namespace, st.Service}
	case lang.Namespace:
		return Object{Kind: kube.KindNamespace, Name: st.Name}
	case lang.External:
		return Object{Kind: kindExternal, Name: st.Name}
	case lang.NodeJoin:
		return Object{Kind: kube.KindNode, Name: st.Name}
	case lang.Label:
		return Object{Kind: kube.KindNode, Name: st.Node.Name}
	case lang.Annotate:
		return Object{Kind: kube.KindNode, Name: st.Node.Name}
	case lang.Probe:
		return connection(st.As)
	case lang.Open:
		return connection(st.Name)
	case lang.Send:
		return connection(st.Name)
	case lang.Close:
		return connection(st.Name)
	case lang.Stream:
		return connection(st.Name)
	case lang.StreamStop:
		return connection(st.Name)
	}
	return Object{}
}

var documentSeparator = regexp.MustCompile(`(?m)^---.*$`)

// changesIn returns a Change for each document of a manifest. verb is the command that uses the manifest.
func changesIn(verb string, manifest []byte) (changes []Change) {
	for _, document := range documentSeparator.Split(string(manifest), -1) {
		var u unstructured.Unstructured
		if err := yaml.Unmarshal([]byte(document), &u.Object); err != nil {
			changes = append(changes, Change{text: verb + " " + document})
			continue
		}
		if len(u.Object) == 0 {
			continue
		}
		canonical, _ := json.Marshal(u.Object) // it was just decoded from JSON
		ref := lang.ObjectRef{Kind: u.GetKind(), Namespace: u.GetNamespace(), Name: u.GetName()}
		changes = append(changes, Change{objectOf(ref), verb + " " + string(canonical), u.Object})
	}
	return changes
}

// IsFault reports whether the step begins or ends a fault of a node or of the network.
func (s Step) IsFault() bool {
	switch s.Step.(type) {
	case lang.Agent, lang.OVS, lang.NodeDown, lang.NodeUp, lang.NodeShutdown, lang.Partition, lang.Heal, lang.Loss,
		lang.Watch, lang.Fail, lang.Protocol:
		return true
	}
	return false
}

// IsDeletion reports whether the objects of the step's changes are gone afterwards.
func (s Step) IsDeletion() bool {
	switch s.Step.(type) {
	case lang.Delete, lang.PodDelete, lang.Close, lang.StreamStop:
		return true
	}
	return false
}

// IsTraffic reports whether the step sends packets of a client, or closes its connection.
func (s Step) IsTraffic() bool {
	switch s.Step.(type) {
	case lang.Probe, lang.Open, lang.Send, lang.Close, lang.Stream, lang.StreamStop, lang.Lookup, lang.Trace:
		return true
	}
	return false
}

// onlyLooks reports whether the step leaves the cluster as it is.
func (s Step) onlyLooks() bool {
	switch s.Step.(type) {
	case lang.ExpectOwner, lang.ExpectStatus, lang.ExpectEvent, lang.ExpectWrites, lang.ExpectClean, lang.ExpectObjects,
		lang.ExpectDump, lang.ExpectRecords, lang.Get, lang.Dump:
		return true
	}
	return false
}
