//go:build linux

package linux

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/host"
)

func isSet(o datapath.Object) bool {
	switch o.(type) {
	case host.IPSet, host.IPSetEntry:
		return true
	}
	return false
}

// setLine returns the line of "ipset restore" input that performs the given operation on an ipset or a member. Every
// line except "destroy" has the flag -exist. So it is no error to create an identical set again, to add an existing
// member, or to delete a missing member.
func setLine(op datapath.Op) string {
	switch o := objectOf(op).(type) {
	case host.IPSet:
		if op.Delete() {
			return "destroy " + o.Name
		}
		return o.String() + " -exist"
	case host.IPSetEntry:
		if op.Delete() {
			return "del " + o.Set + " " + o.Element + " -exist"
		}
		return o.String() + " -exist"
	}
	return ""
}

// applySets applies operations on ipsets and their members in one run of "ipset restore". If that run fails, it applies
// the operations one at a time. The error of ops[i] is stored in errs[i].
//
// A set with the wanted name may already exist with a different type or options, for example because another Towtank
// version or a user created it. applySets replaces such a set. If the set is in use, the kernel keeps the set and the
// operation fails.
//
// A set is foreign if host.IPSet cannot express its type or options. Adding a member to a foreign set fails. An
// operation that deletes a foreign set or one of its members does nothing.
func applySets(ops []datapath.Op, errs []error) {
	live, err := readSets()
	if err != nil {
		for i := range errs {
			errs[i] = err
		}
		return
	}
	type step struct {
		op    int
		lines string
	}
	var steps []step
	for i, op := range ops {
		lines := setLine(op) + "\n"
		switch o := objectOf(op).(type) {
		case host.IPSet:
			have := live[o.Name]
			switch {
			case op.Delete() && (have == nil || have.foreign):
				continue
			case op.Delete():
				delete(live, o.Name)
			case have != nil && have.set == o:
				continue
			case have != nil:
				if err := have.replace(o); err != nil {
					errs[i] = fmt.Errorf("an ipset with this name already exists and cannot be replaced: %s: %w",
						have.text, err)
					continue
				}
				live[o.Name] = &liveSet{text: o.String(), set: o}
				continue
			default:
				live[o.Name] = &liveSet{text: o.String(), set: o}
			}
		case host.IPSetEntry:
			have := live[o.Set]
			switch {
			case op.Delete() && (have == nil || have.foreign):
				continue
			case have != nil && have.foreign:
				errs[i] = fmt.Errorf("the ipset is not owned by Towtank: %s", have.text)
				continue
			}
		}
		steps = append(steps, step{i, lines})
	}
	if len(steps) == 0 {
		return
	}
	var all strings.Builder
	for _, s := range steps {
		all.WriteString(s.lines)
	}
	_, err = runCommand(all.String(), "ipset", "restore")
	if err == nil {
		return
	}
	if len(steps) == 1 {
		errs[steps[0].op] = err
		return
	}
	for _, s := range steps {
		_, errs[s.op] = runCommand(s.lines, "ipset", "restore")
	}
}

// liveSet is an ipset in the kernel whose name has Towtank's prefix, parsed from the output of "ipset save".
type liveSet struct {
	text           string     // the create line, without options that the kernel adjusts
	set            host.IPSet // zero if foreign
	foreign        bool       // of a type or with an option that a host.IPSet cannot express
	members        []host.IPSetEntry
	foreignMembers []string // members that a host.IPSetEntry cannot express
}

// replace destroys the ipset s, creates the ipset o in its place, and adds the members in s.members again. If the old
// ipset is in use, the kernel refuses to destroy it. replace then returns an error and changes nothing.
func (s *liveSet) replace(o host.IPSet) error {
	if _, err := runCommand("", "ipset", "destroy", o.Name); err != nil {
		return err
	}
	lines := o.String() + "\n"
	for _, m := range s.members {
		lines += m.String() + " -exist\n"
	}
	_, err := runCommand(lines, "ipset", "restore")
	return err
}

// readSets runs "ipset save" and returns the sets whose names have Towtank's prefix, by name.
func readSets() (map[string]*liveSet, error) {
	text, err := runCommand("", "ipset", "save")
	if err != nil {
		return nil, err
	}
	out := map[string]*liveSet{}
	for line := range strings.Lines(text) {
		w := strings.Fields(line)
		if len(w) < 3 || !strings.HasPrefix(w[1], host.SetPrefix) {
			continue
		}
		switch w[0] {
		case "create":
			keep := w[:3:3]
			for i := 3; i < len(w); i++ {
				switch w[i] {
				case "hashsize", "bucketsize", "initval": // chosen by the kernel
					i++
				default:
					keep = append(keep, w[i])
				}
			}
			s := &liveSet{text: strings.Join(keep, " ")}
			s.set, err = host.ParseIPSet(s.text)
			s.foreign = err != nil
			out[w[1]] = s
		case "add":
			s := out[w[1]]
			if s == nil || s.foreign {
				continue
			}
			if m, err := host.ParseIPSetEntry(line); err == nil {
				s.members = append(s.members, m)
			} else {
				s.foreignMembers = append(s.foreignMembers, strings.Join(w, " "))
			}
		}
	}
	return out, nil
}

// ownSets converts ipsets that were read from the kernel to host.IPSet and host.IPSetEntry objects. Sets and members
// that these types cannot express are left out, and reported to Config.Foreign.
func (h *Host) ownSets(live map[string]*liveSet) []datapath.Object {
	var out []datapath.Object
	for _, name := range slices.Sorted(maps.Keys(live)) {
		s := live[name]
		if s.foreign {
			h.reportForeign(s.text)
			continue
		}
		out = append(out, s.set)
		for _, m := range s.members {
			out = append(out, m)
		}
		for _, text := range s.foreignMembers {
			h.reportForeign(text)
		}
	}
	return out
}

// reportForeign calls Config.Foreign for an ipset or member that has Towtank's name prefix, but a type or option that
// Towtank never uses. The parameter text is its line from "ipset save". Each line is reported only once.
func (h *Host) reportForeign(text string) {
	if h.cfg.Foreign != nil && !h.reportedForeign[text] {
		h.reportedForeign[text] = true
		h.cfg.Foreign(text)
	}
}
