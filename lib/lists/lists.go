// Package lists has small helpers for slices and maps.
package lists

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Union appends the given elements to list, and returns the result. It skips each element that is already in the list.
func Union[T comparable](list []T, elements ...T) []T {
	for _, v := range elements {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// SortedKeys returns the keys of m in ascending order.
func SortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// Summarize joins the first three elements of list with commas. A longer list ends with a count, as in "a, b, c and 2
// more".
func Summarize(list []string) string { return SummarizeN(list, 3) }

// SummarizeN joins the first n elements of list with commas. A longer list ends with a count, as in "a, b and 3 more".
func SummarizeN(list []string, n int) string {
	if len(list) <= n {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:n], ", "), len(list)-n)
}
