package host

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/datapath"
)

// Unmarked is the IPTables.Priority of a rule that is in one of Towtank's chains but lacks the comment
// towtank-PRIORITY. An example is a rule that was added by hand. Only dumps report such rules; the agent never wants
// them.
const Unmarked = -1

// Last is the IPTables.Priority of a rule that must come after the rules of other programs in a built-in chain. If one
// of those programs has a rule that drops or rejects every packet, Towtank's rule goes before the first such rule
// instead, so that packets still reach it.
const Last = 65535

// IPTables is one of Towtank's iptables rules. If Rule is empty, it declares one of Towtank's chains instead.
//
// Towtank's chains (TOWTANK-…) exist if and only if they are declared. A rule in an undeclared chain is refused. So is
// the deletion of a chain that still has rules or is the target of a jump.
//
// Towtank's rules in a chain are sorted by Priority, and then by Rule. In a built-in chain they come before the rules
// of other programs, unless their priority is Last. The comment towtank-PRIORITY marks each rule and carries its
// priority.
type IPTables struct {
	Family   Family
	Table    string // raw, mangle, nat, filter
	Chain    string // TOWTANK-…, or a built-in chain of the table
	Priority int    // 0 to 65535
	// Rule is the rule as iptables-save prints it, without "-A CHAIN" and without our comment.
	Rule string
	// Behind is set only in dumps, for a rule that is in the wrong position: behind a foreign rule in a built-in chain,
	// out of order, or duplicated. It names the offending rule's target, or the kind of problem. A wanted rule never
	// has it, so the two texts differ, and putting the rule moves it.
	Behind string
}

// builtinChains maps each iptables table to its built-in chains.
var builtinChains = map[string][]string{
	"raw":    {"PREROUTING", "OUTPUT"},
	"mangle": {"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"},
	"nat":    {"PREROUTING", "INPUT", "OUTPUT", "POSTROUTING"},
	"filter": {"INPUT", "FORWARD", "OUTPUT"},
}

// Tables lists the iptables tables, in the order in which a packet traverses them.
var Tables = []string{"raw", "mangle", "nat", "filter"}

// BuiltinChains returns the built-in chains of a table, nil if there is no such table.
func BuiltinChains(table string) []string { return slices.Clone(builtinChains[table]) }

// NewIPTables validates the given rule or chain declaration, and returns it with Rule in the form that iptables-save
// prints. Rule must not contain the comment towtank-PRIORITY, because Spec and String add that comment.
func NewIPTables(t IPTables) (IPTables, error) {
	bad := func(format string, args ...any) (IPTables, error) {
		return IPTables{}, fmt.Errorf("iptables %s %s %s: %w", t.Family, t.Table, t.Chain, fmt.Errorf(format, args...))
	}
	if t.Family != V4 && t.Family != V6 {
		return bad("family %d: want 4 or 6", t.Family)
	}
	builtin, ok := builtinChains[t.Table]
	if !ok {
		return bad("table %q: want raw, mangle, nat or filter", t.Table)
	}
	ours := strings.HasPrefix(t.Chain, SetPrefix)
	if !ours && !slices.Contains(builtin, t.Chain) {
		return bad("chain: want %s… or a built-in chain (%s)", SetPrefix, strings.Join(builtin, ", "))
	}
	if err := checkWord("chain", t.Chain, maxChainName); err != nil {
		return bad("%w", err)
	}
	if t.Rule == "" {
		if !ours {
			return bad("a built-in chain is not declared")
		}
		if t.Priority != 0 || t.Behind != "" {
			return bad("a chain has no priority")
		}
		return t, nil
	}
	inRange := 0 <= t.Priority && t.Priority <= 65535
	unmarkedInOurChain := t.Priority == Unmarked && ours
	if !inRange && !unmarkedInOurChain {
		return bad("priority %d: want 0 to 65535", t.Priority)
	}
	spec, err := ParseRuleSpec(t.Family, t.Rule)
	if err != nil {
		return bad("%w", err)
	}
	for _, m := range spec.Matches {
		if c, ok := m.(MatchComment); ok {
			if _, mine := PriorityOf(c.Text); mine {
				return bad("comment %s: the constructor adds it", c.Text)
			}
		}
	}
	if err := CheckPlace(spec, t.Table, t.Chain); err != nil {
		return bad("%w", err)
	}
	t.Rule = spec.String()
	return t, nil
}

// NewChain returns the object that declares one of Towtank's chains.
func NewChain(f Family, table, chain string) (IPTables, error) {
	return NewIPTables(IPTables{Family: f, Table: table, Chain: chain})
}

// NewJump returns an iptables rule in the built-in chain fromChain that jumps to toChain.
func NewJump(f Family, table, fromChain, toChain string, priority int) (IPTables, error) {
	return NewIPTables(IPTables{Family: f, Table: table, Chain: fromChain, Priority: priority, Rule: "-j " + toChain})
}

// CheckPlace returns an error if the kernel would reject the target or matches of rule r in the given table and chain.
// For a user-defined chain, it checks only the table.
func CheckPlace(r *RuleSpec, table, chain string) error {
	in := func(chains ...string) error {
		if slices.Contains(builtinChains[table], chain) && !slices.Contains(chains, chain) {
			return fmt.Errorf("target %s is not allowed in %s", r.Target.targetArgs()[1], chain)
		}
		return nil
	}
	want := func(tables ...string) error {
		if !slices.Contains(tables, table) {
			return fmt.Errorf("target %s: only in table %s", r.Target.targetArgs()[1], strings.Join(tables, ", "))
		}
		return nil
	}
	if r.In.Name != "" && (chain == "OUTPUT" || chain == "POSTROUTING") {
		return fmt.Errorf("-i cannot be used in %s", chain)
	}
	if r.Out.Name != "" && (chain == "PREROUTING" || chain == "INPUT") {
		return fmt.Errorf("-o cannot be used in %s", chain)
	}
	for _, m := range r.Matches {
		if _, ok := m.(MatchMAC); ok && (chain == "OUTPUT" || chain == "POSTROUTING") {
			return fmt.Errorf("-m mac cannot be used in %s", chain)
		}
	}
	switch t := r.Target.(type) {
	case TargetReject:
		return want("filter")
	case TargetNotrack:
		return want("raw")
	case TargetVerdict:
		if t.Name == "DROP" && table == "nat" {
			return fmt.Errorf("table nat is not for filtering: DROP is not allowed there")
		}
	case TargetNAT:
		if err := want("nat"); err != nil {
			return err
		}
		switch t.Kind {
		case "DNAT":
			return in("PREROUTING", "OUTPUT")
		case "SNAT":
			return in("POSTROUTING", "INPUT")
		default:
			return in("POSTROUTING")
		}
	}
	return nil
}

// commentPrefix is the prefix of the iptables comment towtank-PRIORITY, which marks each of Towtank's rules.
const commentPrefix = "towtank-"

// PriorityOf parses a comment of the form towtank-PRIORITY; ok is false for other comments.
func PriorityOf(comment string) (priority int, ok bool) {
	digits, ours := strings.CutPrefix(comment, commentPrefix)
	if !ours || (len(digits) > 1 && digits[0] == '0') {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return 0, false
	}
	return int(n), true
}

// Concerns reports whether a rule from iptables-save may matter to the agent. That is true for a rule in one of
// Towtank's chains, and for a rule that contains the comment prefix "towtank-". It is also true for any rule in a
// built-in chain, because that rule may precede Towtank's rules.
func Concerns(table, chain, rule string) bool {
	return strings.HasPrefix(chain, SetPrefix) || slices.Contains(builtinChains[table], chain) ||
		strings.Contains(rule, commentPrefix)
}

// Spec returns the parsed rule as it is installed on the node, including the comment towtank-PRIORITY. A rule with the
// priority Unmarked gets no such comment. Spec returns nil for a chain declaration, or if the rule cannot be parsed.
func (t IPTables) Spec() *RuleSpec {
	if t.Rule == "" {
		return nil
	}
	spec, err := ParseRuleSpec(t.Family, t.Rule)
	if err != nil {
		return nil // t did not come from NewIPTables
	}
	if t.Priority != Unmarked {
		spec.Matches = append(spec.Matches, MatchComment{commentPrefix + strconv.Itoa(t.Priority)})
	}
	return spec
}

// FromSpec converts a rule found on the node to an IPTables object. The result ok reports whether the rule is
// Towtank's: it has the comment towtank-PRIORITY, or it is in one of Towtank's chains.
func FromSpec(table, chain string, spec *RuleSpec) (t IPTables, ok bool) {
	t = IPTables{Family: spec.Family, Table: table, Chain: chain, Priority: Unmarked}
	bare := *spec
	bare.Matches = nil
	for _, m := range spec.Matches {
		if c, isComment := m.(MatchComment); isComment {
			if p, mine := PriorityOf(c.Text); mine && t.Priority == Unmarked {
				t.Priority = p
				continue
			}
		}
		bare.Matches = append(bare.Matches, m)
	}
	t.Rule = bare.String()
	return t, t.Priority != Unmarked || strings.HasPrefix(chain, SetPrefix)
}

// Compare orders the rules of a chain by the field Priority, and then by the field Rule.
func (t IPTables) Compare(o IPTables) int {
	if c := t.Priority - o.Priority; c != 0 {
		return c
	}
	return strings.Compare(t.Rule, o.Rule)
}

// ParseIPTables parses the format of IPTables.String.
func ParseIPTables(text string) (IPTables, error) {
	bad := func() (IPTables, error) {
		return IPTables{}, fmt.Errorf("iptables %q: want iptables|ip6tables -t TABLE -A|-N CHAIN RULE", text)
	}
	w, err := SplitWords(text)
	if err != nil {
		return IPTables{}, err
	}
	if len(w) < 5 || w[1] != "-t" || (w[3] != "-A" && w[3] != "-N") {
		return bad()
	}
	t := IPTables{Family: V4, Table: w[2], Chain: w[4]}
	switch w[0] {
	case "iptables":
	case "ip6tables":
		t.Family = V6
	default:
		return bad()
	}
	rest := w[5:]
	if w[3] == "-N" {
		if len(rest) != 0 {
			return bad()
		}
		return NewIPTables(t)
	}
	if n := len(rest); n > 3 && rest[n-3] == "#" && rest[n-2] == "behind" {
		t.Behind = rest[n-1]
		rest = rest[:n-3]
	}
	spec, err := ParseRuleWords(t.Family, rest)
	if err != nil {
		return IPTables{}, err
	}
	o, ok := FromSpec(t.Table, t.Chain, spec)
	if !ok {
		return IPTables{}, fmt.Errorf("iptables %q: no comment %sPRIORITY", text, commentPrefix)
	}
	o.Behind = t.Behind
	return NewIPTables(o)
}

// Kind returns datapath.KindIPTables.
func (IPTables) Kind() datapath.Kind { return datapath.KindIPTables }

// Key identifies a chain by its family, table and name. The key of a rule also has its priority and text, so a changed
// rule is a different object.
func (t IPTables) Key() datapath.Key {
	if t.Rule == "" {
		return datapath.Key{Kind: datapath.KindIPTables, Name: t.Family.String() + " " + t.Table + " " + t.Chain}
	}
	name := t.Family.String() + " " + t.Table + " " + t.Chain + " " + strconv.Itoa(t.Priority) + " " + t.Rule
	return datapath.Key{Kind: datapath.KindIPTables, Name: name}
}

// String returns the command that creates the chain or appends the rule.
func (t IPTables) String() string {
	cmd := "iptables"
	if t.Family == V6 {
		cmd = "ip6tables"
	}
	if t.Rule == "" {
		return cmd + " -t " + t.Table + " -N " + t.Chain
	}
	s := cmd + " -t " + t.Table + " -A " + t.Chain + " " + t.ruleWithComment()
	if t.Behind != "" {
		s += " # behind " + t.Behind
	}
	return s
}

// ruleWithComment returns the rule's text including the comment towtank-PRIORITY, like t.Spec().String(). For speed, it
// inserts the comment without parsing the rule if the position of "-j" is unambiguous.
func (t IPTables) ruleWithComment() string {
	at := strings.Index(t.Rule, "-j ")
	startsWord := at == 0 || (at > 0 && t.Rule[at-1] == ' ')
	if startsWord && t.Priority != Unmarked && strings.Count(t.Rule, "-j") == 1 && !strings.Contains(t.Rule, `"`) {
		return t.Rule[:at] + "-m comment --comment " + commentPrefix + strconv.Itoa(t.Priority) + " " + t.Rule[at:]
	}
	if spec := t.Spec(); spec != nil {
		return spec.String()
	}
	return t.Rule
}
