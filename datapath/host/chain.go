package host

import (
	"slices"
	"strings"
)

// Arrange returns the new contents of an iptables chain that currently holds oldRules. It removes Towtank's rules whose
// Key().Name is in deletedKeys, inserts newRules, and drops duplicates of Towtank's rules.
//
// In the result, Towtank's rules come first, sorted. The rules of other programs follow in their previous order.
// Towtank's rules with the priority Last are placed as the constant Last describes.
//
// T is the caller's type for a rule. The function convert must turn a new rule into a T. The function specOf must
// return the parsed form of a T, or nil if the rule cannot be parsed. Arrange treats an unparsed rule as another
// program's.
func Arrange[T any](table, chain string, oldRules []T, specOf func(T) *RuleSpec, deletedKeys map[string]bool,
	newRules []IPTables, convert func(IPTables) T) []T {
	type ownRule struct {
		o IPTables
		r T
	}
	var ours []ownRule
	var foreign []T
	seen := map[string]bool{}
	for _, r := range oldRules {
		var o IPTables
		ok := false
		if s := specOf(r); s != nil {
			o, ok = FromSpec(table, chain, s)
		}
		if !ok {
			foreign = append(foreign, r)
			continue
		}
		if k := o.Key().Name; !deletedKeys[k] && !seen[k] {
			seen[k] = true
			ours = append(ours, ownRule{o, r})
		}
	}
	for _, o := range newRules {
		if k := o.Key().Name; !seen[k] {
			seen[k] = true
			ours = append(ours, ownRule{o, convert(o)})
		}
	}
	slices.SortStableFunc(ours, func(a, b ownRule) int { return a.o.Compare(b.o) })
	out := make([]T, 0, len(ours)+len(foreign))
	var last []T
	for _, m := range ours {
		if m.o.Priority == Last {
			last = append(last, m.r)
		} else {
			out = append(out, m.r)
		}
	}
	end := slices.IndexFunc(foreign, func(r T) bool { return specOf(r).blocksAll() })
	if end < 0 {
		end = len(foreign)
	}
	return slices.Concat(out, foreign[:end], last, foreign[end:])
}

// blocksAll reports whether the rule drops or rejects every packet. A nil receiver stands for a rule that could not be
// parsed, and yields false.
func (r *RuleSpec) blocksAll() bool {
	if r == nil {
		return false
	}
	bare := *r
	bare.Matches = slices.DeleteFunc(slices.Clone(r.Matches), func(m Match) bool {
		_, isComment := m.(MatchComment)
		return isComment
	})
	text := bare.String()
	return text == "-j DROP" || strings.HasPrefix(text, "-j REJECT")
}

// misplacedLast checks whether rules[i], a Towtank rule with the priority Last, is in the right position in its chain.
// It returns the value for IPTables.Behind:
//
//   - the target of an earlier rule that drops or rejects all packets, if there is one;
//   - "too-few-rules" if a rule of another program should come before rules[i] but comes after it;
//   - "" if the position is correct.
func misplacedLast(table, chain string, rules []*RuleSpec, i int) string {
	if at := slices.IndexFunc(rules[:i], (*RuleSpec).blocksAll); at >= 0 {
		return rules[at].targetName()
	}
	for _, later := range rules[i+1:] {
		if later.blocksAll() {
			break
		}
		if later == nil {
			return "too-few-rules"
		}
		if _, ours := FromSpec(table, chain, later); !ours {
			return "too-few-rules"
		}
	}
	return ""
}

// DumpChain takes all rules of an iptables chain, and returns Towtank's rules among them, in chain order. A nil element
// of the input stands for a rule that could not be parsed.
//
// If a returned rule is in the wrong position, its field IPTables.Behind is set. Rules with the priority Unmarked have
// no defined position, and are returned without duplicates.
func DumpChain(table, chain string, rules []*RuleSpec) []IPTables {
	var out []IPTables
	behind := ""
	var last *IPTables
	seen := map[string]bool{}
	for i, spec := range rules {
		if spec == nil {
			if behind == "" {
				behind = "a-rule"
			}
			continue
		}
		o, ok := FromSpec(table, chain, spec)
		if !ok {
			if behind == "" {
				behind = spec.targetName()
			}
			continue
		}
		o.Behind = behind
		if o.Priority == Last {
			o.Behind = misplacedLast(table, chain, rules, i)
		}
		if last != nil && last.Compare(o) >= 0 && o.Priority != Unmarked && o.Behind == "" {
			o.Behind = "itself"
			if last.Rule != o.Rule {
				o.Behind = "a-later-rule"
			}
		}
		if o.Priority == Unmarked {
			o.Behind = ""
			if seen[o.Rule] {
				continue
			}
			seen[o.Rule] = true
		} else {
			kept := o
			last = &kept
		}
		out = append(out, o)
	}
	return out
}

// targetName returns the name of the rule's target: a chain, or a target such as DROP. It returns "a-rule" if the rule
// has no target.
func (r *RuleSpec) targetName() string {
	if to := r.JumpsTo(); to != "" {
		return to
	}
	w := strings.Fields(r.String())
	if i := slices.Index(w, "-j"); i >= 0 && i+1 < len(w) {
		return w[i+1]
	}
	return "a-rule"
}
