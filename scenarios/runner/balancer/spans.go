package balancer

import (
	"cmp"
	"slices"
	"time"
)

// Span is the time from From up to, but not including, To. Both count from the start of a stream.
type Span struct{ From, To time.Duration }

// Spans is a set of moments. Its elements are sorted, are not empty, and neither overlap nor touch.
type Spans []Span

// Contains reports whether the moment t is in the set.
func (s Spans) Contains(t time.Duration) bool {
	return slices.ContainsFunc(s, func(span Span) bool { return span.From <= t && t < span.To })
}

// union returns the moments that are in any of the lists, whose spans may be in any order.
func union(lists ...Spans) (all Spans) {
	spans := slices.Concat(lists...)
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	for _, span := range spans {
		switch last := len(all) - 1; {
		case span.From >= span.To:
		case last >= 0 && span.From <= all[last].To:
			all[last].To = max(all[last].To, span.To)
		default:
			all = append(all, span)
		}
	}
	return all
}

// without returns the moments of s that are not in other.
func (s Spans) without(other Spans) (rest Spans) {
	for _, span := range s {
		for _, hole := range other {
			if hole.From < span.To && hole.To > span.From {
				rest = append(rest, Span{span.From, hole.From})
				span.From = hole.To
			}
		}
		rest = append(rest, span)
	}
	return union(rest)
}

// within returns the moments of s that are also in other.
func (s Spans) within(other Spans) Spans { return s.without(s.without(other)) }
