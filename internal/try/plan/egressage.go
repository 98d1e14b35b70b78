package plan

import (
	"cmp"
	"slices"

	"towtank/sim/kube"
)

// splitOffOlderEgresses preserves the order in which a cluster's Egresses were created, because the oldest Egress of a
// Pod wins. Among Egresses that are created in the same second, the name decides. The batches in older must therefore
// be applied one second apart, and before the rest of the list. There are none if the names give the right order.
func splitOffOlderEgresses(list []*object) (older [][]*object, rest []*object) {
	const notYetCreated = "~" // sorts after every timestamp
	egresses := slices.DeleteFunc(slices.Clone(list), func(o *object) bool { return !o.is(kube.KindEgress) })
	slices.SortFunc(egresses, func(a, b *object) int {
		byAge := cmp.Compare(cmp.Or(a.created, notYetCreated), cmp.Or(b.created, notYetCreated))
		return cmp.Or(byAge, cmp.Compare(a.name, b.name))
	})
	start := 0
	for i := 1; i < len(egresses); i++ {
		if egresses[i].name < egresses[i-1].name {
			older = append(older, egresses[start:i])
			start = i
		}
	}
	isOlder := func(o *object) bool { return slices.Contains(egresses[:start], o) }
	return older, slices.DeleteFunc(slices.Clone(list), isOlder)
}
