package plan

import (
	"cmp"
	"slices"

	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
)

// splitOffOlderEgresses preserves the order in which a cluster's Egresses were created, because the oldest Egress of a
// Pod wins. Among Egresses that are created in the same second, the name decides. The batches in older must therefore
// be applied one second apart, and before the rest of the list. There are none if the names give the right order.
func splitOffOlderEgresses(list []*untyped.Object) (older [][]*untyped.Object, rest []*untyped.Object) {
	const notYetCreated = "~" // sorts after every timestamp
	egresses := slices.DeleteFunc(slices.Clone(list), func(o *untyped.Object) bool { return !o.Is(kube.KindEgress) })
	slices.SortFunc(egresses, func(a, b *untyped.Object) int {
		byAge := cmp.Compare(cmp.Or(a.Created, notYetCreated), cmp.Or(b.Created, notYetCreated))
		return cmp.Or(byAge, cmp.Compare(a.Name, b.Name))
	})
	start := 0
	for i := 1; i < len(egresses); i++ {
		if egresses[i].Name < egresses[i-1].Name {
			older = append(older, egresses[start:i])
			start = i
		}
	}
	isOlder := func(o *untyped.Object) bool { return slices.Contains(egresses[:start], o) }
	return older, slices.DeleteFunc(slices.Clone(list), isOlder)
}
