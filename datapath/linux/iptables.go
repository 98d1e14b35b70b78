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
	"towtank/datapath/kubechains"
)

// iptablesProgram returns "iptables" or "ip6tables" for the family f. Callers may append "-save" or "-restore".
func iptablesProgram(f host.Family) string {
	if f == host.V6 {
		return "ip6tables"
	}
	return "iptables"
}

// liveRule is an iptables rule that was read from the kernel. The field text holds the rule as iptables-save prints it,
// without "-A CHAIN". The field spec holds the parsed rule. spec is nil if Towtank does not need to parse the rule (see
// host.Concerns), or if host.RuleSpec cannot express the rule.
type liveRule struct {
	text string
	spec *host.RuleSpec
	// handle is the rule's nftables handle. It is set only in a chain that iptables cannot read, where the rule cannot
	// be deleted by its text.
	handle uint64
}

// liveTable maps each chain of an iptables table to its rules in the kernel.
type liveTable map[string][]liveRule

// loadTables runs the command program+"-save", such as iptables-save, with the given arguments. It returns the parsed
// iptables tables of the IP family f, by table name. Without arguments, the command prints all tables.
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

// parseTables parses the output of iptables-save, and returns the tables by name. Every rule keeps its text, but only
// the rules that may matter to Towtank are parsed into a RuleSpec (see host.Concerns). This saves time, because
// kube-proxy may have a hundred thousand rules.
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

// objects returns Towtank's chains and rules in the table, in a fixed order.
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
	return kubechains.Fold(out, t.hasRules)
}

func (t liveTable) hasRules(chain string) bool { return len(t[chain]) > 0 }

// tableBatch groups the operations of one Host.Apply call that affect the same iptables table. The field ops holds
// their indexes in that call's list of operations.
type tableBatch struct {
	family host.Family
	table  string
	ops    []int
}

// addToBatch records that the operation with the index opIndex changes the iptables rule or chain o. It adds opIndex to
// the batch for that object's IP family and table, and creates the batch if necessary. It returns the updated list of
// batches.
func addToBatch(list []*tableBatch, o host.IPTables, opIndex int) []*tableBatch {
	for _, b := range list {
		if b.family == o.Family && b.table == o.Table {
			b.ops = append(b.ops, opIndex)
			return list
		}
	}
	return append(list, &tableBatch{o.Family, o.Table, []int{opIndex}})
}

// apply applies the batch's iptables operations in one transaction. If the transaction fails, it applies them one at a
// time in dependency order, to find the operations that fail. The error of ops[i] is stored in errs[i].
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

// dependencyOrder returns the sort key of an iptables operation. The keys give this order: add chains, add rules,
// delete rules, delete chains.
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

// restore reads the batch's iptables table, and uses iptables-restore to apply ops[i] for each i in opIndexes. An
// invalid operation is skipped, and its error is stored in errs[i]. If Towtank keeps a copy of its rules in
// iptables-legacy, restore updates the copy too (see legacyTable).
func (b *tableBatch) restore(ops []datapath.Op, errs []error, opIndexes []int) error {
	tables, err := loadTables(b.family, iptablesProgram(b.family), "-t", b.table)
	if err != nil {
		return err
	}
	if err := b.write(iptablesProgram(b.family), tables[b.table], ops, errs, opIndexes); err != nil {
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
		if o.Rule == "" && !slices.ContainsFunc(opIndexes, deletes) {
			legacyOps = append(legacyOps, datapath.Op{New: o})
		}
	}
	for _, i := range opIndexes {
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

// write applies ops[i] to the batch's iptables table, for each i in opIndexes. oldTable holds the table's current
// rules. An invalid operation is skipped, and its error is stored in errs[i].
//
// write makes the changes in one run of the command program+"-restore", such as iptables-restore. Rules in a chain that
// iptables cannot read are deleted afterwards over netlink, by their nftables handles.
func (b *tableBatch) write(program string, oldTable liveTable, ops []datapath.Op, errs []error, opIndexes []int) error {
	exists := map[string]bool{}
	for _, c := range host.BuiltinChains(b.table) {
		exists[c] = true
	}
	for c := range oldTable {
		exists[c] = true
	}
	var lines []string
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	var chains, gone []string
	for _, i := range opIndexes {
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
	for _, i := range opIndexes {
		for _, x := range []datapath.Object{ops[i].Old, ops[i].New} {
			o, ok := x.(host.IPTables)
			if !ok || o.Rule == "" {
				continue
			}
			install := x == ops[i].New
			if install && !exists[o.Chain] {
				errs[i] = fmt.Errorf("chain %s is not declared", o.Chain)
				continue
			}
			if install && (o.Spec() == nil || o.Priority == host.Unmarked || o.Behind != "") {
				errs[i] = errors.New("this rule can only be deleted, not installed")
				install = false
			}
			for _, r := range kubechains.Expand(o, oldTable.hasRules) {
				c := changes[r.Chain]
				if c == nil {
					c = &change{del: map[string]bool{}}
					changes[r.Chain] = c
				}
				c.del[r.Key().Name] = true
				if install {
					c.add = append(c.add, r)
				}
			}
		}
	}
	var removals [][]byte
	for _, chain := range slices.Sorted(maps.Keys(changes)) {
		c := changes[chain]
		want := host.Arrange(b.table, chain, oldTable[chain], func(r liveRule) *host.RuleSpec { return r.spec }, c.del,
			c.add,
			func(o host.IPTables) liveRule { return liveRule{text: o.Spec().String(), spec: o.Spec()} })
		more, handles := diffChain(b.table, chain, oldTable[chain], want)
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

// diffChain returns the iptables-restore lines that change a chain from oldRules to newRules. It assumes that both
// lists have the same rules of other programs, in the same order.
//
// Other programs may change the chain between Towtank's read and its write. So the lines delete a rule by its text,
// which cannot hit another program's rule. Positions are used only to insert Towtank's rules.
//
// In a chain that iptables cannot read, a rule cannot be deleted by its text. For such rules, diffChain returns the
// nftables handles. The caller must delete these rules after it has applied the lines.
func diffChain(table, chain string, oldRules, newRules []liveRule) (lines []string, handles []uint64) {
	gone := rulesToDelete(table, chain, oldRules, newRules)
	var left []liveRule // the rules that are in the chain while ours are inserted
	for _, r := range oldRules {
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
	for _, r := range newRules {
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

// rulesToDelete compares a chain's old rules with its wanted rules, and returns the texts of Towtank's rules that must
// be deleted. A rule must be deleted if it is no longer wanted, or if it is in the wrong position relative to other
// rules. Rules with the same text are deleted together, because the text cannot distinguish them.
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
