package shell

import (
	"slices"
	"testing"
)

// The journal keeps the latest writes, within its limits on writes and on the names in them.
func TestJournalIsBounded(t *testing.T) {
	for _, c := range []struct{ writes, unitsEach, kept int }{
		{maxWrites + 7, 1, maxWrites},
		{7, maxNames / 5, 5},
		{2, maxNames + 1, 1},
	} {
		j := NewJournal(func(string) []string { return nil })
		units := slices.Repeat([]string{"unit"}, c.unitsEach)
		for range c.writes {
			j.recordWrite(SeamAPI, ClassRecord, units)
		}
		kept, complete := j.After(0)
		if len(kept) != c.kept || complete || kept[c.kept-1].Number != uint64(c.writes) {
			t.Errorf("%+v: %d writes are kept, complete is %t", c, len(kept), complete)
		}
	}
}
