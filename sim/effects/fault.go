package effects

import (
	"cmp"
	"fmt"
	"slices"
)

// Mode is the way in which a fault makes an effect fail.
type Mode string

// The fault modes. An empty Fault.Mode means Refuse.
const (
	Refuse    Mode = "refuse"
	Timeout   Mode = "timeout"    // not done, and no answer
	LostReply Mode = "lost-reply" // done, but no answer
	Conflict  Mode = "conflict"   // of a status write
	Late      Mode = "late"       // of ports: no number until the fault is cleared
	Die       Mode = "die"        // the agent is killed before the effect
	DieAfter  Mode = "die-after"  // the agent is killed after the effect, before its answer
)

// Fault is an injected failure of an agent's operations (effects). The first Skip operations of the class Effect
// succeed. The next Count operations fail in the way that Mode selects. With the mode Late, the fault keeps triggering
// beyond Count, until it is removed.
type Fault struct {
	Effect string // a class, or any
	Skip   int
	Count  int // 0 means 1
	Mode   Mode
	seen   int
	hits   int
}

// spent reports whether the fault has triggered Count times, and so cannot trigger again. A fault of mode Late is never
// spent; it lasts until it is removed.
func (f *Fault) spent() bool { return f.Mode != Late && f.hits >= max(f.Count, 1) }

// String returns the fault in the syntax of scenarios, followed by the number of times that it has triggered.
func (f *Fault) String() string {
	return fmt.Sprintf("%s skip=%d count=%d mode=%s (hit %d)",
		f.Effect, f.Skip, max(f.Count, 1), cmp.Or(f.Mode, Refuse), f.hits)
}

// Faults is the list of faults on one node.
type Faults []*Fault

// Hit is called once for each operation of the given class, and advances the counters of the faults that match it. It
// returns the mode of the first fault that triggers, or "" if the operation should succeed.
func (fs Faults) Hit(class string) Mode {
	var mode Mode
	for _, f := range fs {
		if f.Effect != class && (f.Effect != "any" || class == DumpConntrack) {
			continue
		}
		if class == Health && f.Mode != Die && f.Mode != DieAfter {
			continue // the agent opens health ports itself, so there is nothing that could refuse or time out
		}
		f.seen++
		if f.seen > f.Skip && !f.spent() && mode == "" {
			f.hits++
			mode = cmp.Or(f.Mode, Refuse)
		}
	}
	return mode
}

// Unused describes each fault that has triggered fewer times than its Count.
func (fs Faults) Unused() []string {
	var out []string
	for _, f := range fs {
		if f.hits < max(f.Count, 1) {
			out = append(out, f.String())
		}
	}
	return out
}

// Late reports whether there is a fault of mode Late.
func (fs Faults) Late() bool {
	return slices.ContainsFunc(fs, func(f *Fault) bool { return f.Mode == Late })
}

// Unspent reports whether any of the faults can still trigger.
func (fs Faults) Unspent() bool {
	return slices.ContainsFunc(fs, func(f *Fault) bool { return !f.spent() })
}

// Hits returns how often each fault has triggered.
func (fs Faults) Hits() []int {
	var hits []int
	for _, f := range fs {
		hits = append(hits, f.hits)
	}
	return hits
}
