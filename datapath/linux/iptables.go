//go:build linux

package linux

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/host"
)

// iptablesProgram returns "iptables" or "ip6tables" for the family f. Callers may append "-save" or "-restore".
func iptablesProgram(f host.Family) string {
	if f == host.V6 {
		return "ip6tables"
	}
	return "iptables"
}

// liveRule is a rule in the kernel. text is the rule as iptables-save prints it, without "-A CHAIN". spec is nil for a
// foreign rule that was skipped or that host.RuleSpec cannot express.
type liveRule struct {
	text string
	spec *host.RuleSpec
	// handle is the rule's nftables handle. It is set only in a chain that iptables cannot read, where the rule cannot
	// be deleted by its text.
	handle uint64
}

// liveTable maps each chain of an iptables table to its rules in the kernel.
type liveTable map[string][]liveRule

// loadTables runs the -save command of program with args, and returns the parsed tables by name. Without args, it reads
// all tables of the family.
func loadTables(f host.Family, program string, args ...string) (map[string]liveTable, error) {
	text, handles, err := saveText(f, program, args...)
	if err != nil {
		return nil, err
	}
	tables := parseTables(f, text)
	for at, list := range handles {
		for i, handle := range list {
			tables[at.table][at.chain][i].handle = handle
		}
	}
	return tables, nil
}

// parseTables parses the output of iptables-save into tables by name. It parses a rule into a RuleSpec only if
// host.Concerns selects the rule, because kube-proxy may have a hundred thousand rules.
func parseTables(f host.Family, text string) map[string]liveTable {
	out := map[string]liveTable{}
	name := ""
	var t liveTable
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "*"):
			name = line[1:]
			t = liveTable{}
			out[name] = t
		case strings.HasPrefix(line, ":"):
			if name, _, ok := strings.Cut(line[1:], " "); ok && t != nil {
				t[name] = nil
			}
		case strings.HasPrefix(line, "-A ") && t != nil:
			chain, rule, _ := strings.Cut(line[3:], " ")
			r := liveRule{text: rule}
			if host.Concerns(name, chain, rule) {
				if spec, err := host.ParseRuleSpec(f, rule); err == nil {
					r.spec = spec
				}
			}
			t[chain] = append(t[chain], r)
		}
	}
	return out
}

func dumpTables() ([]datapath.Object, error) {
	var out []datapath.Object
	for _, f := range families() {
		tables, err := loadTables(f, iptablesProgram(f))
		if err != nil {
			return nil, err
		}
		for _, name := range host.Tables {
			objects := tables[name].objects(f, name)
			legacy, err := legacyTable(f, name)
			if err != nil {
				return nil, err
			}
			if legacy != nil {
				objects = mergeLegacyCopy(objects, legacy.objects(f, name))
			}
			for _, o := range objects {
				out = append(out, o)
			}
		}
	}
	return out, nil
}

// objects returns Towtank's chains and rules in the table, ordered by chain name.
func (t liveTable) objects(f host.Family, table string) (out []host.IPTables) {
	for _, chain := range slices.Sorted(maps.Keys(t)) {
		if strings.HasPrefix(chain, host.SetPrefix) {
			out = append(out, host.IPTables{Family: f, Table: table, Chain: chain})
		}
		specs := make([]*host.RuleSpec, len(t[chain]))
		for i, r := range t[chain] {
			specs[i] = r.spec
		}
		out = append(out, host.DumpChain(table, chain, specs)...)
	}
	return out
}

// tableBatch lists the ops of one Apply call that affect one iptables table, by their index.
type tableBatch struct {
	family host.Family
	table  string
	ops    []int
}

// addToBatch adds the index op to the batch for the family and table of o, creates that batch if necessary, and returns
// the updated list.
func addToBatch(list []*tableBatch, o host.IPTables, op int) []*tableBatch {
	for _, b := range list {
		if b.family == o.Family && b.table == o.Table {
			b.ops = append(b.ops, op)
			return list
		}
	}
	return append(list, &tableBatch{o.Family, o.Table, []int{op}})
}

// apply applies the batch's ops in one transaction. If that fails, it applies them one at a time in dependency order,
// to find the ops that fail. The error of ops[i] is stored in errs[i].
func (b *tableBatch) apply(ops []datapath.Op, errs []error) {
	err := b.restore(ops, errs, b.ops)
	if err == nil {
		return
	}
	if len(b.ops) == 1 {
		errs[b.ops[0]] = err
		return
	}
	order := slices.Clone(b.ops)
	slices.SortStableFunc(order, func(i, j int) int { return dependencyOrder(ops[i]) - dependencyOrder(ops[j]) })
	for _, i := range order {
		if errs[i] == nil {
			errs[i] = b.restore(ops, errs, []int{i})
		}
	}
}

// dependencyOrder returns the sort key of an iptables op. Chains are added first, then rules are added, then rules are
// deleted, and chains are deleted last.
func dependencyOrder(op datapath.Op) int {
	chain := objectOf(op).(host.IPTables).Rule == ""
	switch {
	case chain && !op.Delete():
		return 0
	case !chain && op.Delete():
		return 2
	case chain:
		return 3
	}
	return 1
}

// restore applies the ops whose indexes are in list. It also applies them to the iptables-legacy table, if that table
// is in use (see legacyTable).
func (b *tableBatch) restore(ops []datapath.Op, errs []error, list []int) error {
	tables, err := loadTables(b.family, iptablesProgram(b.family), "-t", b.table)
	if err != nil {
		return err
	}
	if err := b.write(iptablesProgram(b.family), tables[b.table], ops, errs, list); err != nil {
		return err
	}
	legacy, err := legacyTable(b.family, b.table)
	if legacy == nil {
		return err
	}
	// The legacy table may have come into use after our chains were created, so declare those chains there too.
	var legacyOps []datapath.Op
	for _, o := range tables[b.table].objects(b.family, b.table) {
		deletes := func(i int) bool { return ops[i].Delete() && ops[i].Key() == o.Key() }
		if o.Rule == "" && !slices.ContainsFunc(list, deletes) {
			legacyOps = append(legacyOps, datapath.Op{New: o})
		}
	}
	for _, i := range list {
		if errs[i] == nil {
			legacyOps = append(legacyOps, ops[i])
		}
	}
	all := make([]int, len(legacyOps))
	for i := range all {
		all[i] = i
	}
	legacyErrs := make([]error, len(legacyOps))
	err = b.write(legacyProgram(b.family), legacy, legacyOps, legacyErrs, all)
	return errors.Join(err, errors.Join(legacyErrs...))
}

// write applies the ops whose indexes are in list to the table live, in one run of the -restore command of program.
// Rules with an nftables handle are deleted afterwards. An op that is invalid is skipped, and its error is stored in
// errs.
func (b *tableBatch) write(program string, live liveTable, ops []datapath.Op, errs []error, list []int) error {
	exists := map[string]bool{}
	for _, c := range host.BuiltinChains(b.table) {
		exists[c] = true
	}
	for c := range live {
		exists[c] = true
	}
	var lines []string
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	var chains, gone []string
	for _, i := range list {
		if o := objectOf(ops[i]).(host.IPTables); o.Rule == "" {
			switch {
			case !ops[i].Delete() && !exists[o.Chain]:
				exists[o.Chain] = true
				chains = append(chains, o.Chain)
			case ops[i].Delete() && exists[o.Chain]:
				gone = append(gone, o.Chain)
			}
		}
	}
	type change struct {
		del map[string]bool
		add []host.IPTables
	}
	changes := map[string]*change{}
	for _, i := range list {
		for _, x := range []datapath.Object{ops[i].Old, ops[i].New} {
			o, ok := x.(host.IPTables)
			if !ok || o.Rule == "" {
				continue
			}
			if !exists[o.Chain] {
				if !ops[i].Delete() && x == ops[i].New {
					errs[i] = fmt.Errorf("chain %s is not declared", o.Chain)
				}
				continue
			}
			c := changes[o.Chain]
			if c == nil {
				c = &change{del: map[string]bool{}}
				changes[o.Chain] = c
			}
			c.del[o.Key().Name] = true
			if x != ops[i].New {
				continue
			}
			if o.Spec() == nil || o.Priority == host.Unmarked || o.Behind != "" {
				errs[i] = errors.New("this rule can only be deleted, not installed")
				continue
			}
			c.add = append(c.add, o)
		}
	}
	var removals [][]byte
	for _, chain := range slices.Sorted(maps.Keys(changes)) {
		c := changes[chain]
		want := host.Arrange(b.table, chain, live[chain], func(r liveRule) *host.RuleSpec { return r.spec }, c.del,
			c.add,
			func(o host.IPTables) liveRule { return liveRule{text: o.Spec().String(), spec: o.Spec()} })
		more, handles := diffChain(b.table, chain, live[chain], want)
		lines = append(lines, more...)
		for _, handle := range handles {
			removals = append(removals, deleteByHandle(b.family, chainRef{b.table, chain}, handle))
		}
	}
	for _, c := range gone {
		add("-X %s", c)
	}
	var text strings.Builder
	text.WriteString("*" + b.table + "\n")
	for _, c := range chains {
		text.WriteString(":" + c + " - [0:0]\n")
	}
	for _, l := range lines {
		text.WriteString(l + "\n")
	}
	text.WriteString("COMMIT\n")
	if len(lines) > 0 || len(chains) > 0 {
		if _, err := runCommand(text.String(), program+"-restore", "--noflush", "--wait"); err != nil {
			return err
		}
	}
	if len(removals) == 0 {
		return nil
	}
	return nftCommit(removals...) // last, so that a jump that moves is never missing
}

// diffChain returns the iptables-restore lines that change a chain's rules from old to want. Both lists must contain
// the same foreign rules in the same order.
//
// Other programs may change the chain between our read and our write. So rules are deleted by their text, which cannot
// hit a foreign rule, and positions are used only to insert our rules. Rules that have an nftables handle are returned
// in handles instead; the caller deletes them after it has applied the lines.
func diffChain(table, chain string, old, want []liveRule) (lines []string, handles []uint64) {
	gone := rulesToDelete(table, chain, old, want)
	var left []liveRule // the rules that are in the chain while ours are inserted
	for _, r := range old {
		switch {
		case !gone[r.text]:
			left = append(left, r)
		case r.handle != 0:
			left = append(left, r)
			handles = append(handles, r.handle)
		default:
			lines = append(lines, fmt.Sprintf("-D %s %s", chain, r.text))
		}
	}
	index := 0
	for _, r := range want {
		for len(left) > 0 && gone[left[0].text] {
			left = left[1:]
			index++
		}
		index++
		if len(left) > 0 && left[0].text == r.text {
			left = left[1:]
			continue
		}
		lines = append(lines, fmt.Sprintf("-I %s %d %s", chain, index, r.text))
	}
	return lines, handles
}

// rulesToDelete returns the texts of our rules in old that must be deleted, because they are not in want or are in the
// wrong position relative to other rules. If one of two rules with the same text must be deleted, both are, because the
// text cannot distinguish them.
func rulesToDelete(table, chain string, old, want []liveRule) map[string]bool {
	gone := map[string]bool{}
	foreign := map[string]bool{}
	for _, r := range old {
		foreign[r.text] = !isOurRule(table, chain, r)
	}
	for _, r := range old {
		at := slices.IndexFunc(want, func(w liveRule) bool { return w.text == r.text || foreign[w.text] })
		if at >= 0 && want[at].text == r.text {
			want = want[at+1:]
		} else if !foreign[r.text] {
			gone[r.text] = true
		}
	}
	return gone
}

func isOurRule(table, chain string, r liveRule) bool {
	if r.spec == nil {
		return false
	}
	_, ok := host.FromSpec(table, chain, r.spec)
	return ok
}
