package fuzz

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/scenarios"
	"towtank/sim"
)

// coverage collects what a run reaches: decisions of agents, shapes of objects, and effects that faults hit.
type coverage struct {
	reached           map[string]bool
	journalReadByNode map[string]int  // by node: how many effects in its journal were looked at
	effectsAtLastScan map[string]int  // by node: how many effects it had when its objects were looked at
	scannedTexts      map[string]bool // texts of objects whose shape was computed
}

func newCoverage() *coverage {
	return &coverage{reached: map[string]bool{}, journalReadByNode: map[string]int{}, effectsAtLastScan: map[string]int{},
		scannedTexts: map[string]bool{}}
}

func (c *coverage) hook(w *sim.World) {
	w.OnDecision = func(name string) { c.reached["decision "+name] = true }
}

// step looks at what the agents have done since the last step: the effects that faults have hit, and after a settle the
// objects that are wanted.
func (c *coverage) step(w *sim.World, s scenarios.Step) {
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

// recordShapes notes the shapes of the wanted objects. It takes none of them from the Store, which would sort them.
func (c *coverage) recordShapes(s *datapath.Store) {
	s.DesiredWhere(func(k datapath.Key) bool {
		o := s.Wanted(k)
		text := k.Name // it has the whole text of a rule, which takes long to print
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

// shape returns the text of an object without names, numbers and addresses: objects that differ only in those have the
// same shape. Ports and links are all of one shape each, as their texts are full of names.
func shape(o datapath.Object) string {
	k := o.Kind()
	if k == datapath.KindPort || k == datapath.KindLink {
		return string(k)
	}
	text, _, _ := strings.Cut(o.String(), ",bucket=") // groups differ in how many they have
	if before, link, ok := strings.Cut(text, "dev "); ok {
		_, after, _ := strings.Cut(link, " ")
		text = before + "dev " + after
	}
	return string(k) + " " + withoutNumbers(text)
}

// withoutNumbers puts N for every number and address of a text.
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
