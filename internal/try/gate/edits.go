package gate

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"towtank/internal/try/facts"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/lists"
	"towtank/sim/kubelet"
)

// edits lists the Kubernetes objects that differ between two versions of the manifests. They are the possible causes of
// a changed connection.
type edits struct {
	// summary maps the ID of each changed object to a description of its change, and field to the first field that
	// differs.
	summary, field map[string]string
	// relabelled has the objects in which only their own labels differ.
	relabelled map[string]bool
	// all has the sorted IDs of all changed objects. nodes and policies are subsets of it.
	all, nodes, policies []string
}

// objectsOf returns the fields of each object in the manifests from which the cluster was built. The keys are IDs such
// as "Deployment shop/web".
func objectsOf(c *facts.Facts) map[string]untyped.Fields {
	out := map[string]untyped.Fields{}
	if c.Plan != nil {
		for id, fields := range c.Plan.Objects {
			if !strings.HasPrefix(id, "Pod ") {
				id = c.InputID(id)
			}
			out[id] = fields
		}
	}
	return out
}

func findEdits(before, after *facts.Facts) *edits {
	e := &edits{summary: map[string]string{}, field: map[string]string{}, relabelled: map[string]bool{}}
	old := objectsOf(before)
	now := objectsOf(after)
	ids := sortedKeys(old, now)
	selectors := selectorWords{}
	for _, id := range ids {
		selectors.collect(old[id], false)
		selectors.collect(now[id], false)
	}
	for _, id := range ids {
		switch was, is := old[id], now[id]; {
		case was == nil:
			e.summary[id] = id + " is new"
		case is == nil:
			e.summary[id] = id + " is gone"
		default:
			fields := differences("", map[string]any(was), map[string]any(is))
			fields = slices.DeleteFunc(fields, func(path string) bool { return selectors.isUnreadLabel(is, path) })
			if len(fields) == 0 {
				continue
			}
			e.summary[id], e.field[id] = id+": "+lists.Summarize(fields), fields[0]
			e.relabelled[id] = !slices.ContainsFunc(fields,
				func(field string) bool { return !strings.HasPrefix(field, "metadata.labels") })
		}
		e.all = append(e.all, id)
		switch {
		case strings.HasPrefix(id, "Node "):
			e.nodes = append(e.nodes, id)
		case strings.Contains(id, "NetworkPolicy "):
			e.policies = append(e.policies, id)
		}
	}
	return e
}

// changedAmong filters the given object IDs. It returns the IDs of the objects that have changed, sorted and without
// duplicates.
func (e *edits) changedAmong(ids []string) []string {
	found := map[string]bool{}
	for _, id := range ids {
		if e.summary[id] != "" {
			found[id] = true
		}
	}
	return lists.SortedKeys(found)
}

// causes returns the IDs of the edited objects that most likely caused a connection to change. byPolicy is true if
// network policies account for the change, and the parameter "policies" has the IDs of the policies involved. ofTarget
// and ofClient have the IDs of the objects related to the connection's target and client.
//
// causes tries groups of objects in order, and returns the edited objects of the first group that has any:
//
//   - If byPolicy is true: the given policies; then ofTarget and ofClient together with their Namespaces; then all
//     network policies.
//   - If byPolicy is false: ofTarget; then ofClient.
//   - Last, in both cases: all Nodes; then all objects.
func (e *edits) causes(byPolicy bool, policies, ofTarget, ofClient []string) []string {
	candidates := [][]string{ofTarget, ofClient}
	if byPolicy {
		ends := slices.Concat(ofTarget, ofClient)
		for _, id := range ends {
			_, name, _ := strings.Cut(id, " ")
			if namespace, _, ok := strings.Cut(name, "/"); ok {
				ends = append(ends, "Namespace "+namespace)
			}
		}
		candidates = [][]string{policies, ends, e.policies}
	}
	for _, ids := range candidates {
		if found := e.changedAmong(ids); len(found) > 0 {
			return found
		}
	}
	if len(e.nodes) > 0 {
		return e.nodes
	}
	return e.all
}

func sortedKeys[T any](a, b map[string]T) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b)))))
}

// differences compares two decoded JSON values, and returns the paths of the fields that differ. Each result starts
// with the given path. It ignores container images, and the annotation that holds simulated addresses.
func differences(path string, a, b any) (out []string) {
	am, isMap := a.(map[string]any)
	bm, bothMaps := b.(map[string]any)
	al, isList := a.([]any)
	bl, bothLists := b.([]any)
	switch {
	case isMap != bothMaps && len(am)+len(bm) == 0 && strings.HasSuffix(path, "Selector"):
		out = []string{path} // an empty selector selects everything, and a missing one does not
	case (isMap && (bothMaps || b == nil)) || (bothMaps && a == nil):
		for _, k := range sortedKeys(am, bm) {
			if k != "image" && k != kubelet.AddressesAnnotation {
				out = append(out, differences(strings.TrimPrefix(path+"."+k, "."), am[k], bm[k])...)
			}
		}
	case isList && bothLists && len(al) == len(bl):
		for i := range al {
			out = append(out, differences(fmt.Sprintf("%s[%d]", path, i), al[i], bl[i])...)
		}
	case !reflect.DeepEqual(a, b):
		out = []string{path}
	}
	return out
}
