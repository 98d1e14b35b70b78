package fuzz

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/scenarios/lang"
)

// simplify tries to remove nodes, and to make individual steps and manifests smaller.
func (s *shrinker) simplify() {
	s.fewerNodes()
	for i := 0; i < len(s.best.Lines) && !s.timedOut(); i++ {
		s.simplifyStep(i)
	}
	for i := 0; i < len(s.best.Files) && !s.timedOut(); i++ {
		s.simplifyManifest(i)
	}
}

// fewerNodes removes nodes from the end of the list in the scenario's "nodes" step, as long as the failure remains.
func (s *shrinker) fewerNodes() {
	for i := 0; i < len(s.best.Lines); i++ { // each success may remove lines
		for {
			st, ok := s.best.Lines[i].Step.(lang.Nodes)
			if !ok || len(st.Names) < 2 || s.timedOut() {
				break
			}
			f := s.withLines(s.best.Lines)
			f.Lines[i].Step = lang.Nodes{Names: st.Names[:len(st.Names)-1]}
			if !s.try(f) || i >= len(s.best.Lines) {
				break
			}
		}
	}
}

// simplifyStep replaces the i-th step with simpler forms, as long as the failure remains.
func (s *shrinker) simplifyStep(i int) {
	for again := true; again && i < len(s.best.Lines) && !s.timedOut(); {
		again = false
		texts := simplerSteps(s.best.Lines[i].Step)
		if !s.isFailingStep(i) {
			texts = slices.Insert(texts, 0, withoutExpectation(s.best.Lines[i].Step).String())
		}
		for _, text := range texts {
			step, err := lang.ParseStep(text)
			if err != nil {
				continue
			}
			f := s.withLines(s.best.Lines)
			f.Lines[i].Step = step
			if s.try(f) {
				again = true
				break
			}
		}
	}
}

// dropExpectations tries to remove the expectations of all connections but the failing one. In a smaller scenario, they
// might pass only because of the bug.
func (s *shrinker) dropExpectations() {
	f := s.withLines(s.best.Lines)
	for i := range f.Lines {
		if !s.isFailingStep(i) {
			f.Lines[i].Step = withoutExpectation(f.Lines[i].Step)
		}
	}
	s.try(f)
}

// isFailingStep reports whether the failure is that of the i-th step itself, and not of an invariant.
func (s *shrinker) isFailingStep(i int) bool { return i == s.finding.Line-1 && !s.finding.isViolation }

// withoutExpectation returns st without its expectation if st sends packets, and otherwise st itself.
func withoutExpectation(st lang.Step) lang.Step {
	switch st := st.(type) {
	case lang.Probe:
		st.Expect = nil
		return st
	case lang.Send:
		st.Expect = nil
		return st
	case lang.StreamStop:
		st.Expect = nil
		return st
	}
	return st
}

// simplerSteps returns the texts of simpler variants of st: with a smaller patch, fewer events, a shorter duration or
// one option fewer.
func simplerSteps(st lang.Step) []string {
	switch t := st.(type) {
	case lang.Patch:
		var out []string
		var tree any
		if json.Unmarshal([]byte(t.JSON), &tree) != nil {
			return nil
		}
		for _, smaller := range smallerTrees(tree) {
			if data, err := json.Marshal(smaller); err == nil {
				out = append(out, fmt.Sprintf("patch %s %s %s", t.Object.Kind, t.Object, data))
			}
		}
		return out
	case lang.StepEvents:
		if t.N > 1 {
			return []string{"step 1", fmt.Sprintf("step %d", t.N/2)}
		}
		return nil
	case lang.Advance:
		var out []string
		for _, d := range []string{"1s", "20s", "40s", "60s"} {
			if a, err := lang.ParseStep("advance " + d); err == nil && a.(lang.Advance).Duration < t.Duration {
				out = append(out, "advance "+d)
			}
		}
		return out
	case lang.Host, lang.Apply, lang.Nodes:
		return nil
	}
	// Remove one option at a time, but keep the expectations.
	words := strings.Fields(st.String())
	var out []string
	for i, w := range words {
		if w == "expect" {
			break
		}
		if i > 1 && strings.Contains(w, "=") {
			out = append(out, strings.Join(slices.Delete(slices.Clone(words), i, i+1), " "))
		}
	}
	return out
}

// simplifyManifest removes documents, fields and list items from the i-th manifest, as long as the failure remains.
func (s *shrinker) simplifyManifest(i int) {
	name := s.best.Files[i].Name
	docs := parseDocuments(s.best.Files[i].Data)
	if docs == nil {
		return
	}
	for again := true; again && !s.timedOut(); {
		again = false
		for _, smaller := range smallerTrees(docs) {
			list, ok := smaller.([]any)
			if !ok || len(list) == 0 {
				continue
			}
			if s.tryManifest(name, list) {
				docs = list
				again = true
				break
			}
		}
	}
}

func (s *shrinker) tryManifest(name string, docs []any) bool {
	data := formatDocuments(docs)
	if data == nil {
		return false
	}
	f := s.withLines(s.best.Lines)
	for i := range f.Files {
		if f.Files[i].Name == name {
			f.Files[i].Data = data
		}
	}
	return s.try(f)
}

// parseDocuments parses the YAML documents of a manifest. It returns nil if any document is invalid or empty.
func parseDocuments(data []byte) []any {
	var out []any
	for _, doc := range strings.Split(string(data), "\n---\n") {
		var tree any
		if yaml.Unmarshal([]byte(doc), &tree) != nil || tree == nil {
			return nil
		}
		out = append(out, tree)
	}
	return out
}

func formatDocuments(docs []any) []byte {
	var parts []string
	for _, d := range docs {
		data, err := yaml.Marshal(d)
		if err != nil {
			return nil
		}
		parts = append(parts, string(data))
	}
	return []byte(strings.Join(parts, "---\n"))
}

// requiredFields are the fields that smallerTrees never removes, because every object needs them.
var requiredFields = []string{"apiVersion", "kind", "metadata", "name"}

// smallerTrees returns every copy of a decoded JSON or YAML tree that lacks exactly one field or list item. It never
// removes the fields in requiredFields. At each level, copies that lack a whole child come before copies that lack only
// a part of a child.
func smallerTrees(tree any) []any {
	var out []any
	switch t := tree.(type) {
	case []any:
		for i := range t {
			out = append(out, slices.Delete(slices.Clone(t), i, i+1))
		}
		for i := range t {
			for _, smaller := range smallerTrees(t[i]) {
				c := slices.Clone(t)
				c[i] = smaller
				out = append(out, c)
			}
		}
	case map[string]any:
		keys := sortedKeys(t)
		for _, k := range keys {
			if !slices.Contains(requiredFields, k) {
				out = append(out, copyWithKey(t, k, nil, true))
			}
		}
		for _, k := range keys {
			for _, smaller := range smallerTrees(t[k]) {
				out = append(out, copyWithKey(t, k, smaller, false))
			}
		}
	}
	return out
}

func sortedKeys(m map[string]any) []string {
	var keys []string
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// copyWithKey returns a shallow copy of m in which key is set to value, or is deleted if omit is true.
func copyWithKey(m map[string]any, key string, value any, omit bool) map[string]any {
	c := map[string]any{}
	for k, v := range m {
		c[k] = v
	}
	if omit {
		delete(c, key)
	} else {
		c[key] = value
	}
	return c
}
