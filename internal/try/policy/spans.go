package policy

import "slices"

// point is a value in a total order.
type point[T any] interface{ compare(T) int }

// spans is a set of points, stored as the sorted bounds of half-open intervals: [s[0], s[1]), [s[2], s[3]), and so on.
// Equal sets have equal bounds. No method changes its operands, so results may share memory with them.
type spans[T point[T]] []T

func (s spans[T]) contains(p T) bool {
	i, found := slices.BinarySearchFunc(s, p, T.compare)
	return found == (i%2 == 0)
}

// combine returns a set that is built from the sets s and t. It has the points for which the function keep returns
// true, given whether the point is in s and whether it is in t. keep must return false for a point that is in neither
// set.
func (s spans[T]) combine(t spans[T], keep func(inS, inT bool) bool) (out spans[T]) {
	for i, k := 0, 0; i < len(s) || k < len(t); {
		var at T
		switch {
		case k == len(t) || (i < len(s) && s[i].compare(t[k]) < 0):
			at = s[i]
			i++
		case i == len(s) || s[i].compare(t[k]) > 0:
			at = t[k]
			k++
		default:
			at = s[i]
			i++
			k++
		}
		if keep(i%2 == 1, k%2 == 1) != (len(out)%2 == 1) {
			out = append(out, at)
		}
	}
	return out
}

func (s spans[T]) union(t spans[T]) spans[T] {
	switch {
	case len(s) == 0:
		return t
	case len(t) == 0:
		return s
	}
	return s.combine(t, func(a, b bool) bool { return a || b })
}

func (s spans[T]) intersect(t spans[T]) spans[T] {
	return s.combine(t, func(a, b bool) bool { return a && b })
}

func (s spans[T]) subtract(t spans[T]) spans[T] {
	if len(t) == 0 {
		return s
	}
	return s.combine(t, func(a, b bool) bool { return a && !b })
}

// relation reports whether set s contains every point of set t, and whether s contains at least one point of t. Both
// results are false if t is empty.
func (s spans[T]) relation(t spans[T]) (all, some bool) {
	all = len(t) > 0
	for k := 0; k < len(t); k += 2 {
		next, found := slices.BinarySearchFunc(s, t[k], T.compare)
		if found {
			next++
		}
		inside, changes := next%2 == 1, next < len(s) && s[next].compare(t[k+1]) < 0
		all = all && inside && !changes
		some = some || inside || changes
	}
	return all, some
}

// unionOf returns the union of many sets in O(n log n).
func unionOf[T point[T]](list []spans[T]) spans[T] {
	switch len(list) {
	case 0:
		return nil
	case 1:
		return list[0]
	}
	return unionOf(list[:len(list)/2]).union(unionOf(list[len(list)/2:]))
}
