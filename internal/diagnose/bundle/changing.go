package bundle

import (
	"context"
	"fmt"
	"maps"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/internal/try/plan"
	"towtank/lib/escape"
	"towtank/lib/lists"
)

// The API objects and the nodes are read at different times. An object that comes or goes in between looks like many
// differences on every node.

// changingPrefix starts the warnings about objects that were created or deleted while the bundle was collected.
const changingPrefix = "the cluster was changing while it was read"

// finding identifies a difference across collections.
type finding struct {
	node      string
	key       datapath.Key
	isMissing bool
}

func findingOf(d plan.Difference) finding {
	return finding{node: d.Node, key: d.Object().Key(), isMissing: d.Actual == nil}
}

// ConfirmWith makes Plan report only the differences that an earlier collection of the same cluster has shown too. The
// argument is the field Real of that collection's plan.
func (b *Bundle) ConfirmWith(earlier *plan.Real) {
	b.earlier = map[finding]bool{}
	for _, d := range slices.Concat(earlier.Differences, earlier.Unconfirmed) {
		b.earlier[findingOf(d)] = true
	}
	b.earlierDetached = slices.Concat(earlier.Detached, earlier.UnconfirmedDetached)
}

// dropUnconfirmed moves the differences that the earlier collection lacks to real.Unconfirmed, and warns about them.
// It does the same for Pods without an interface.
func (b *Bundle) dropUnconfirmed(real *plan.Real) {
	if b.earlier == nil {
		return
	}
	var confirmed []plan.Difference
	for _, d := range real.Differences {
		if b.earlier[findingOf(d)] {
			confirmed = append(confirmed, d)
		} else {
			real.Unconfirmed = append(real.Unconfirmed, d)
		}
	}
	real.Differences = confirmed
	var detached []plan.DetachedPod
	for _, pod := range real.Detached {
		if slices.Contains(b.earlierDetached, pod) {
			detached = append(detached, pod)
		} else {
			real.UnconfirmedDetached = append(real.UnconfirmedDetached, pod)
		}
	}
	real.Detached = detached
	if n := len(real.Unconfirmed) + len(real.UnconfirmedDetached); n > 0 {
		real.Warnings = append(real.Warnings,
			fmt.Sprintf("%s: %d differences that did not last are left out", changingPrefix, n))
	}
}

// changesSince returns a warning if an object that nodes have flows for has come or gone since the bundle b was read.
// It returns "" if none has, or if the objects cannot be read again.
func (s *Source) changesSince(ctx context.Context, b *Bundle) string {
	objects, err := s.list(ctx, networkResources, metav1.ListOptions{}, nil)
	if err != nil {
		return ""
	}
	before := b.objectIDs()
	after := (&Bundle{objects: objects}).objectIDs()
	changed := maps.Clone(before)
	for id := range after {
		changed[id] = !before[id]
	}
	maps.DeleteFunc(changed, func(_ string, hasChanged bool) bool { return !hasChanged })
	if len(changed) == 0 {
		return ""
	}
	return changingPrefix + ", so differences may be false: " +
		escape.Line(lists.Summarize(slices.Sorted(maps.Keys(changed)))) + " came or went"
}

// objectIDs returns the kinds and names of the bundle's objects, except for EndpointSlices.
func (b *Bundle) objectIDs() map[string]bool {
	ids := map[string]bool{}
	objects, _, _ := b.parse() // Plan reports an error
	for i := range objects {
		if objects[i].GetKind() != boundary.KindEndpointSlice {
			ids[idOf(&objects[i])] = true
		}
	}
	return ids
}
