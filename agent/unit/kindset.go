package unit

// KindSet is a set of kinds of units. Use | for the union of two sets.
type KindSet uint64

// AllKinds is the set of all kinds of units.
const AllKinds = ^KindSet(0)

// SetOf returns the set of the given kinds.
func SetOf(kinds ...*Kind) (set KindSet) {
	for _, k := range kinds {
		set |= k.asSet
	}
	return set
}

// SetWhere returns the set of the kinds for which the filter returns true.
func SetWhere(filter func(*Kind) bool) (set KindSet) {
	for _, k := range Kinds() {
		if filter(k) {
			set |= k.asSet
		}
	}
	return set
}

// Overlaps reports whether the sets s and other have a kind in common.
func (s KindSet) Overlaps(other KindSet) bool { return s&other != 0 }

// Includes reports whether each kind in the set other is also in s.
func (s KindSet) Includes(other KindSet) bool { return other&^s == 0 }
