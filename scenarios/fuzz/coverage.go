package fuzz

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// coverage collects what a run exercises:
//   - the named decisions that agents take;
//   - the desired flows and other datapath objects, without names and numbers (see shape);
//   - the kinds of writes that injected faults hit.
type coverage struct {
	reached           map[string]bool
	journalReadByNode map[string]int  // how many entries of each node's journal were read
	effectsAtLastScan map[string]int  // by node: its number of writes when its objects were last scanned
	scannedTexts      map[string]bool // texts of objects whose shape is already recorded
}

func newCoverage() *coverage {
	return &coverage{
		reached:           map[string]bool{},
		journalReadByNode: map[string]int{},
		effectsAtLastScan: map[string]int{},
		scannedTexts:      map[string]bool{},
	}
}

func (c *coverage) hook(w *sim.World) {
	w.OnDecision = func(name string) { c.reached["decision "+name] = true }
}

// step updates the coverage after a scenario step. It records the writes that faults have hit since the last step.
// After a settle step, it also records each node's desired datapath objects, without names and numbers (see shape).
func (c *coverage) step(w *sim.World, s runner.Step) {
	if w == nil {
		return
	}
	for _, n := range w.Nodes() {
		for _, e := range n.JournalSince(c.journalReadByNode[n.Name()]) {
			c.journalReadByNode[n.Name()]++
			if e.Fault != "" {
				c.reached[fmt.Sprintf("fault %s %s %s", e.Class, e.Fault, unitKinds(e.Units))] = true
			}
		}
		if strings.HasPrefix(s.Text, "settle") && n.Store() != nil && c.effectsAtLastScan[n.Name()] != n.Effects() {
			c.effectsAtLastScan[n.Name()] = n.Effects()
			c.recordShapes(n.Store())
		}
	}
}

// recordShapes adds each desired object in the Store to the coverage, as its text without names and numbers (see
// shape). The callback that it passes to DesiredWhere always returns false, which saves the Store from sorting the
// objects.
func (c *coverage) recordShapes(s *datapath.Store) {
	s.DesiredWhere(func(k datapath.Key) bool {
		o := s.Wanted(k)
		text := k.Name // the key of an iptables rule already holds its whole text, which is slow to print
		if k.Kind != datapath.KindIPTables {
			text = o.String()
		}
		if !c.scannedTexts[text] {
			c.scannedTexts[text] = true
			c.reached["shape "+shape(o)] = true
		}
		return false
	})
}

// unitKinds returns the distinct kinds of the given unit names, sorted and joined with "+". The kind is the part of a
// name before the first slash.
func unitKinds(units []string) string {
	var out []string
	for _, u := range units {
		k, _, _ := strings.Cut(u, "/")
		if !slices.Contains(out, k) {
			out = append(out, k)
		}
	}
	slices.Sort(out)
	return strings.Join(out, "+")
}

// shape returns the kind and text of a datapath object, reduced so that similar objects give the same string. It
// removes the device name, numbers, addresses and a group's buckets. For ports and links it returns only the kind,
// because their texts are full of names.
func shape(o datapath.Object) string {
	k := o.Kind()
	if k == datapath.KindPort || k == datapath.KindLink {
		return string(k)
	}
	text, _, _ := strings.Cut(o.String(), ",bucket=") // groups differ in their number of buckets
	if before, link, ok := strings.Cut(text, "dev "); ok {
		_, after, _ := strings.Cut(link, " ")
		text = before + "dev " + after
	}
	return string(k) + " " + withoutNumbers(text)
}

// withoutNumbers replaces every number and address in text with "N".
func withoutNumbers(text string) string {
	const hex, letters = "0123456789abcdef", "ghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	var b strings.Builder
	for text != "" {
		rest := strings.TrimLeft(text, hex+"x.:")
		number := text[:len(text)-len(rest)]
		if strings.ContainsAny(number, "0123456789:") && strings.TrimLeft(rest, letters) == rest {
			b.WriteByte('N')
			text = rest
			continue
		}
		rest = strings.TrimPrefix(strings.TrimLeft(text, hex+letters), ":")
		if rest == text {
			rest = text[1:]
		}
		b.WriteString(text[:len(text)-len(rest)])
		text = rest
	}
	return b.String()
}

func (c *coverage) list() []string { return slices.Sorted(maps.Keys(c.reached)) }
