package host

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/host"
)

// nfTable is one iptables table of one family.
type nfTable struct {
	fam    host.Family
	name   string
	chains map[string]*chain
}

// chain is an iptables chain. Its rules slice is replaced as a whole and never modified, so that changes are atomic.
type chain struct {
	name    string
	builtin bool
	policy  string // of a built-in chain
	rules   []*rule
	// dumped caches the last dump of the chain, and dumpedFrom holds the rules from which it was computed.
	dumped     []datapath.Object
	dumpedFrom []*rule
}

// rule is an iptables rule, with resolved references to its ipsets and to the chain that it jumps to.
type rule struct {
	spec *host.RuleSpec
	text string
	sets []*ipset // indexed like spec.Matches; nil for matches other than -m set
	jump *chain
}

// Errors with the messages of iptables.
var (
	errNoChain       = toolError("No chain/target/match by that name.")
	errChainExists   = toolError("Chain already exists.")
	errBadRule       = toolError("Bad rule (does a matching rule exist in that chain?).")
	errChainNotEmpty = toolError("Directory not empty")
	errChainUsed     = toolError("Too many links")
	errLoop          = toolError("Too many levels of symbolic links: the chains jump in a circle")
	// iptables has several different messages for errBuiltin.
	errBuiltin  = errors.New("a built-in chain can be neither made nor deleted")
	errNoPolicy = toolError("Bad built-in chain name. A policy belongs to a built-in chain only")
)

func newTables() map[string]*nfTable { return map[string]*nfTable{} }

// iptablesTable returns the named table of family f. It creates the table with its built-in chains on first use.
func (n *Netns) iptablesTable(f host.Family, table string) (*nfTable, error) {
	m := n.state(f).iptables
	if t := m[table]; t != nil {
		return t, nil
	}
	builtin := host.BuiltinChains(table)
	if builtin == nil {
		return nil, fmt.Errorf("can't initialize iptables table %q: Table does not exist (raw, mangle, nat, filter do)",
			table)
	}
	t := &nfTable{fam: f, name: table, chains: map[string]*chain{}}
	for _, c := range builtin {
		t.chains[c] = &chain{name: c, builtin: true, policy: "ACCEPT"}
	}
	m[table] = t
	return t, nil
}

// bind converts a parsed iptables rule into a rule for the table t. It returns an error if an ipset or nfacct counter
// that the rule names is missing, or if an ipset has the wrong family or type. The jump target is resolved later, when
// the rule is committed.
func (n *Netns) bind(t *nfTable, spec *host.RuleSpec) (*rule, error) {
	r := &rule{spec: spec, text: spec.String(), sets: make([]*ipset, len(spec.Matches))}
	for i, m := range spec.Matches {
		if acct, ok := m.(host.MatchNFAcct); ok && !n.counters[acct.Name] {
			return nil, fmt.Errorf("nfacct counter %s: No such file or directory", acct.Name)
		}
		ms, ok := m.(host.MatchSet)
		if !ok {
			continue
		}
		s := n.sets[ms.Name]
		if s == nil {
			return nil, toolError(fmt.Sprintf("Set %s doesn't exist", ms.Name))
		}
		if s.Family != t.fam {
			return nil, fmt.Errorf("set %s is of family %s", ms.Name, s.Family)
		}
		if want := strings.Count(string(s.Type), ",") + 1; len(ms.Dirs) != want {
			return nil, fmt.Errorf("set %s has type %s: want %d of src and dst, found %s", ms.Name, s.Type, want,
				strings.Join(ms.Dirs, ","))
		}
		r.sets[i] = s
	}
	return r, nil
}

// chainEdit is a transaction on one iptables table. Its commit method applies either all of the recorded changes or
// none.
type chainEdit struct {
	n       *Netns
	t       *nfTable
	rules   map[string][]*rule // new rules of changed chains
	deleted map[string]bool    // deleted chains
	policy  map[string]string  // changed policies
}

func (n *Netns) edit(t *nfTable) *chainEdit {
	return &chainEdit{n, t, map[string][]*rule{}, map[string]bool{}, map[string]string{}}
}

func (e *chainEdit) exists(name string) bool {
	_, changed := e.rules[name]
	return changed || (e.t.chains[name] != nil && !e.deleted[name])
}

func (e *chainEdit) rulesOf(name string) []*rule {
	if r, ok := e.rules[name]; ok {
		return r
	}
	if c := e.t.chains[name]; c != nil && !e.deleted[name] {
		return c.rules
	}
	return nil
}

func (e *chainEdit) create(name string) error {
	if e.exists(name) {
		return fmt.Errorf("chain %s: %w", name, errChainExists)
	}
	e.rules[name] = nil
	delete(e.deleted, name) // if the chain is being recreated, rules that jump to it stay valid
	return nil
}

func (e *chainEdit) remove(name string) error {
	switch c := e.t.chains[name]; {
	case !e.exists(name):
		return fmt.Errorf("chain %s: %w", name, errNoChain)
	case c != nil && c.builtin:
		return fmt.Errorf("chain %s: %w", name, errBuiltin)
	case len(e.rulesOf(name)) > 0:
		return fmt.Errorf("chain %s: %w", name, errChainNotEmpty)
	}
	if e.t.chains[name] == nil {
		delete(e.rules, name)
		return nil
	}
	delete(e.rules, name)
	e.deleted[name] = true
	return nil
}

func (e *chainEdit) set(name string, rules []*rule) error {
	if !e.exists(name) {
		return fmt.Errorf("chain %s: %w", name, errNoChain)
	}
	e.rules[name] = rules
	return nil
}

// names returns the sorted names of the chains that the table will have after the transaction.
func (e *chainEdit) names() []string {
	var out []string
	for name := range e.t.chains {
		if !e.deleted[name] {
			out = append(out, name)
		}
	}
	for name := range e.rules {
		if e.t.chains[name] == nil {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// commit validates the transaction as the kernel does, and then applies it. It returns an error and changes nothing if
// a jump target is missing, if jumps form a loop, or if a rule is reachable from a netfilter hook in which it is not
// allowed.
func (e *chainEdit) commit() error {
	for _, name := range slices.Sorted(maps.Keys(e.rules)) {
		for _, r := range e.rules[name] {
			if to := r.spec.JumpsTo(); to != "" && !e.exists(to) {
				return fmt.Errorf("chain %s: rule %q: chain %s: %w", name, r.text, to, errNoChain)
			}
		}
	}
	if len(e.deleted) > 0 {
		for _, name := range e.names() {
			for _, r := range e.rulesOf(name) {
				if to := r.spec.JumpsTo(); e.deleted[to] {
					return fmt.Errorf("chain %s: %w (chain %s jumps there)", to, errChainUsed, name)
				}
			}
		}
	}
	for _, name := range e.names() {
		if c := e.t.chains[name]; c != nil && c.builtin {
			if err := e.walk(name, name, map[string]int{}); err != nil {
				return err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(e.rules)) { // include chains that no hook reaches
		if err := e.walk(name, "", map[string]int{}); err != nil {
			return err
		}
	}
	e.replace()
	e.n.dropUnusedRecentLists()
	return nil
}

// walk validates the named chain and, depth first, all chains that it jumps to. It returns an error if the jumps form a
// loop, or if a rule is not allowed in the given netfilter hook. visitStates holds 1 for chains on the current path,
// and 2 for finished chains.
func (e *chainEdit) walk(name, hook string, visitStates map[string]int) error {
	switch visitStates[name] {
	case 1:
		return fmt.Errorf("chain %s: %w", name, errLoop)
	case 2:
		return nil
	}
	visitStates[name] = 1
	for _, r := range e.rulesOf(name) {
		spec := *r.spec
		if name != hook { // iptables checks -i and -o only in built-in chains, and the kernel never does
			spec.In, spec.Out = host.LinkMatch{}, host.LinkMatch{}
		}
		if err := host.CheckPlace(&spec, e.t.name, hook); err != nil {
			return fmt.Errorf("chain %s: rule %q: %w", name, r.text, err)
		}
		if to := r.spec.JumpsTo(); to != "" {
			if err := e.walk(to, hook, visitStates); err != nil {
				return err
			}
		}
	}
	visitStates[name] = 2
	return nil
}

func (e *chainEdit) replace() {
	for _, name := range slices.Sorted(maps.Keys(e.deleted)) {
		addSetRefs(e.t.chains[name].rules, -1)
		delete(e.t.chains, name)
	}
	for _, name := range slices.Sorted(maps.Keys(e.policy)) {
		e.t.chains[name].policy = e.policy[name]
	}
	changed := slices.Sorted(maps.Keys(e.rules))
	for _, name := range changed {
		c := e.t.chains[name]
		if c == nil {
			c = &chain{name: name}
			e.t.chains[name] = c
		}
		addSetRefs(c.rules, -1)
		c.rules = e.rules[name]
		addSetRefs(c.rules, 1)
	}
	for _, name := range changed { // resolve jumps last, when all chains exist
		for _, r := range e.t.chains[name].rules {
			if to := r.spec.JumpsTo(); to != "" {
				r.jump = e.t.chains[to]
			}
		}
	}
}

func addSetRefs(rules []*rule, d int) {
	for _, r := range rules {
		for _, s := range r.sets {
			if s != nil {
				s.refs += d
			}
		}
	}
}

// isPristine reports whether t is in its initial state: no rules, no user-defined chains, and every policy ACCEPT.
func (t *nfTable) isPristine() bool {
	for _, c := range t.ordered() {
		if !c.builtin || len(c.rules) > 0 || c.policy != "ACCEPT" {
			return false
		}
	}
	return true
}

// iptablesSave returns the tables of a family as iptables-save prints them. Empty tables are left out, and all counters
// are zero.
func (n *Netns) iptablesSave(f host.Family) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(n.state(f).iptables)) {
		t := n.state(f).iptables[name]
		if t.isPristine() {
			continue
		}
		b.WriteString("*" + name + "\n")
		chains := t.ordered()
		for _, c := range chains {
			policy := "-"
			if c.builtin {
				policy = c.policy
			}
			b.WriteString(":" + c.name + " " + policy + " [0:0]\n")
		}
		for _, c := range chains {
			for _, r := range c.rules {
				b.WriteString(strings.TrimSpace("-A "+c.name+" "+r.text) + "\n")
			}
		}
		b.WriteString("COMMIT\n")
	}
	return b.String()
}

// ordered returns the table's built-in chains, followed by its user-defined chains sorted by name.
func (t *nfTable) ordered() []*chain {
	var out []*chain
	for _, name := range host.BuiltinChains(t.name) {
		out = append(out, t.chains[name])
	}
	for _, name := range slices.Sorted(maps.Keys(t.chains)) {
		if c := t.chains[name]; !c.builtin {
			out = append(out, c)
		}
	}
	return out
}
