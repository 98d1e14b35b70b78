package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// SortObjects sorts list by key. The sort is stable, and calls Key only once for each object.
func SortObjects(list []Object) {
	// Positions are sorted instead of the objects: they are cheaper to move.
	keys := make([]Key, len(list))
	order := make([]int32, len(list))
	for i, o := range list {
		keys[i], order[i] = o.Key(), int32(i)
	}
	slices.SortFunc(order, func(a, b int32) int {
		x := &keys[a]
		y := &keys[b]
		if x.Kind != y.Kind {
			return cmp.Compare(x.Kind, y.Kind)
		}
		return cmp.Or(strings.Compare(x.Name, y.Name), int(a-b))
	})
	unsorted := slices.Clone(list)
	for i, from := range order {
		list[i] = unsorted[from]
	}
}

// Arranged returns the elements of list, stably sorted by the integer that sortKey returns for each element. That
// integer must be from 0 to 127. The result is list itself if it is already sorted, and a sorted copy if it is not.
func Arranged[T any](list []T, sortKey func(T) int) []T {
	at := Arrange(len(list), func(i int) int { return sortKey(list[i]) })
	if at == nil {
		return list
	}
	out := make([]T, len(list))
	for i, from := range at {
		out[i] = list[from]
	}
	return out
}

// Arrange returns the indices 0 to n-1, stably sorted by sortKey(i). Each sort key must be from 0 to 127, because
// Arrange uses a counting sort. It returns nil if the indices are already sorted. It calls sortKey once for each index,
// in order.
func Arrange(n int, sortKey func(i int) int) []int {
	var few [64]uint8
	places := few[:0]
	if n > len(few) {
		places = make([]uint8, 0, n)
	}
	var starts [128 + 1]int
	sorted := true
	for i := range n {
		p := sortKey(i)
		sorted = sorted && (i == 0 || int(places[i-1]) <= p)
		places = append(places, uint8(p))
		starts[p+1]++
	}
	if sorted {
		return nil
	}
	for p := range len(starts) - 1 {
		starts[p+1] += starts[p]
	}
	out := make([]int, n)
	for i, p := range places {
		out[starts[p]] = i
		starts[p]++
	}
	return out
}
