package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// SortObjects sorts objects by their keys, each of which is made once; objects of one key stay in order.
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

// Arranged returns a list sorted by place as Arrange sorts indices; the list itself if it is in order.
func Arranged[T any](list []T, place func(T) int) []T {
	at := Arrange(len(list), func(i int) int { return place(list[i]) })
	if at == nil {
		return list
	}
	out := make([]T, len(list))
	for i, from := range at {
		out[i] = list[from]
	}
	return out
}

// Arrange returns the indices of n things by their places, from 0 to less than 128; things of one place stay in order.
// It asks for the place of each thing once, in order, and returns nil if they are in order already.
func Arrange(n int, place func(i int) int) []int {
	var few [64]uint8
	places := few[:0]
	if n > len(few) {
		places = make([]uint8, 0, n)
	}
	var starts [128 + 1]int
	sorted := true
	for i := range n {
		p := place(i)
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
