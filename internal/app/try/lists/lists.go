// Package lists has small helpers for slices and maps that all stages of towtank try use.
package lists

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Union appends to list the elements of more that it does not contain yet, and returns the result.
func Union[T comparable](list []T, more ...T) []T {
	for _, v := range more {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// SortedKeys returns the keys of m in ascending order.
func SortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// Summarize joins the first three elements of list with commas, and adds the number of the remaining ones.
func Summarize(list []string) string { return SummarizeN(list, 3) }

// SummarizeN joins the first n elements of list with commas, and adds the number of the remaining ones.
func SummarizeN(list []string, n int) string {
	if len(list) <= n {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:n], ", "), len(list)-n)
}
