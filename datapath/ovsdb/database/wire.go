package database

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// This file encodes and decodes values in the JSON notation of RFC 7047, section 5.1.

func wireMap(m map[string]string) any {
	pairs := [][2]string{}
	for _, k := range slices.Sorted(maps.Keys(m)) {
		pairs = append(pairs, [2]string{k, m[k]})
	}
	return []any{"map", pairs}
}

func wireSet(values ...any) any {
	if values == nil {
		values = []any{}
	}
	return []any{"set", values}
}

func wireUUID(id string) any    { return []any{"uuid", id} }
func wireNamed(name string) any { return []any{"named-uuid", name} }

// atoms returns the elements of an OVSDB column value, which holds either a set or a single value. A UUID is returned
// as a string.
func atoms(column any) []any {
	list, ok := column.([]any)
	if !ok {
		return []any{column}
	}
	if len(list) != 2 {
		return nil
	}
	switch list[0] {
	case "set":
		inner, _ := list[1].([]any)
		var out []any
		for _, x := range inner {
			if pair, ok := x.([]any); ok && len(pair) == 2 && pair[0] == "uuid" {
				x = pair[1]
			}
			out = append(out, x)
		}
		return out
	case "uuid":
		return []any{list[1]}
	}
	return nil
}

func textOf(column any) string {
	for _, a := range atoms(column) {
		if s, ok := a.(string); ok {
			return s
		}
	}
	return ""
}

// numberOf returns the number in a column, 0 if it is empty.
func numberOf(column any) int64 {
	for _, a := range atoms(column) {
		if n, ok := a.(float64); ok {
			return int64(n)
		}
	}
	return 0
}

func textsOf(column any) []string {
	var out []string
	for _, a := range atoms(column) {
		if s, ok := a.(string); ok {
			out = append(out, s)
		}
	}
	return out
}

// mapOf returns the pairs of a map column.
func mapOf(column any) map[string]string {
	out := map[string]string{}
	tagged, _ := column.([]any)
	if len(tagged) != 2 {
		return out
	}
	pairs, _ := tagged[1].([]any)
	for _, p := range pairs {
		if pair, _ := p.([]any); len(pair) == 2 {
			out[textOf(pair[0])] = textOf(pair[1])
		}
	}
	return out
}

// opResult is the result of one operation of a transaction.
type opResult struct {
	Error   string `json:"error"`
	Details string `json:"details"`
	Count   int    `json:"count"`
}

// txnError returns the first error in a transaction's results, and the index of the operation that failed. If the
// commit itself failed, the index is the number of operations.
func txnError(raw json.RawMessage) (int, error) {
	var results []*opResult
	if err := json.Unmarshal(raw, &results); err != nil {
		return 0, fmt.Errorf("ovsdb: results %.100s: %w", raw, err)
	}
	for i, r := range results {
		if r != nil && r.Error != "" {
			if r.Details == "" {
				return i, fmt.Errorf("ovsdb: %s", r.Error)
			}
			return i, fmt.Errorf("ovsdb: %s: %s", r.Error, r.Details)
		}
	}
	return 0, nil
}
