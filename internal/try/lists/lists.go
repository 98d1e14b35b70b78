// Package lists has the few functions on slices that all stages of towtank try use.
package lists

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

func Union[T comparable](list []T, more ...T) []T {
	for _, v := range more {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

func Sorted[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// Some names the first of a list, and says how many follow.
func Some(list []string) string { return First(list, 3) }

func First(list []string, n int) string {
	if len(list) <= n {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:n], ", "), len(list)-n)
}
