package runner

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant/records"
	"towtank/scenarios/lang"
)

func (s simulator) Connections(node string, q flowrecord.Query) (flowrecord.Page, error) {
	return s.node(node).Connections(q)
}

func (s simulator) Conntrack(node string, zones []uint16) ([]datapath.ConntrackEntry, error) {
	return s.node(node).Switch().DumpConntrack(zones), nil
}

// runRecordsStep runs the steps observe and expect-records.
func (r *Runner) runRecordsStep(st lang.Step, s *Step) error {
	if t, is := st.(lang.Observe); is {
		return r.forEachNode(t.Node, func(node string) error {
			// An agent that is down is not observed.
			_, _ = r.tank.Connections(node, flowrecord.Query{Watch: true, Last: -1})
			return nil
		})
	}
	t := st.(lang.ExpectRecords)
	for _, f := range t.Fields {
		if !slices.Contains(recordPaths, f.Path) {
			return callErrorf("found the field %q, allowed: %s", f.Path, strings.Join(recordPaths, ", "))
		}
	}
	var all []flowrecord.Record
	lost := 0
	err := r.forEachNode(t.Node, func(node string) error {
		p, err := r.tank.Connections(node, flowrecord.Query{})
		all = append(all, p.Records...)
		lost = lost + int(p.Lost+p.LostDenied+p.Overwritten)
		if err != nil || !t.Conntrack {
			return err
		}
		entries, err := r.tank.Conntrack(node, []uint16{pipeline.ServiceZone(false), pipeline.ServiceZone(true)})
		for _, why := range records.AgainstConntrack(p.Records, entries, p.Now.Add(-minConntrackLifetime)) {
			s.fail("%s: %s", node, why)
		}
		return err
	})
	if err != nil {
		return err
	}
	matching := 0
	for i := range all {
		if hasFields(&all[i], t.Fields) {
			matching++
		}
	}
	s.Got.Value = fmt.Sprintf("%d of %d", matching, len(all))
	switch {
	case t.Count != nil && matching != *t.Count:
		s.fail("want %d matching records, got %d%s", *t.Count, matching, formatLastRecords(all))
	case t.Count == nil && matching == 0:
		s.fail("no record matches%s", formatLastRecords(all))
	}
	if want := t.Lost; want == nil && lost > 0 {
		s.fail("want lost=0, got %d", lost)
	} else if want != nil && !want.Holds(lost) {
		s.fail("want %s, got %d", formatBound("lost", want), lost)
	}
	return nil
}

// minConntrackLifetime is a lower bound on the lifetime of any conntrack entry. Linux removes the entry of a reset
// connection after 10 s.
const minConntrackLifetime = 8 * time.Second

func formatLastRecords(all []flowrecord.Record) (text string) {
	const maxShown = 10
	for _, r := range all[max(0, len(all)-maxShown):] {
		line, _ := json.Marshal(r) // a Record always marshals
		text += "\n  " + string(line)
	}
	return text
}

// recordPaths lists the JSON field paths of a connection record, which expect-records can match.
var recordPaths = pathsOf(reflect.TypeFor[flowrecord.Record](), "")

func pathsOf(t reflect.Type, prefix string) (paths []string) {
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Type == reflect.TypeFor[flowrecord.End]() {
			paths = append(paths, pathsOf(f.Type, name+".")...)
		} else if name != "" {
			paths = append(paths, prefix+name)
		}
	}
	return paths
}

// hasFields reports whether the JSON form of the record r satisfies all of the given field expectations. An expected
// value that is empty matches an absent field.
func hasFields(r *flowrecord.Record, fields []lang.FieldMatch) bool {
	var object map[string]any
	data, _ := json.Marshal(r) // a Record always marshals
	_ = json.Unmarshal(data, &object)
	return !slices.ContainsFunc(fields, func(f lang.FieldMatch) bool {
		key, inner, nested := strings.Cut(f.Path, ".")
		value := object[key]
		if end, _ := value.(map[string]any); nested {
			value = end[inner]
		}
		text := ""
		if value != nil {
			text = fmt.Sprint(value)
		}
		return slices.Contains(f.Of, text) == f.Not
	})
}
