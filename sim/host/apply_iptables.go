package host

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/kubechains"
)

var (
	anyV4 = netip.MustParsePrefix("0.0.0.0/0")
	anyV6 = netip.MustParsePrefix("::/0")
)

// applyTable applies a group of iptables operations in one transaction. obj is the object of ops[i]. The group consists
// of the operations in ops[i:] that have the same family and table as obj. For each operation ops[j] of the group,
// applyTable sets done[j], and stores any failure in results[j].
func (n *Netns) applyTable(ops []datapath.Op, i int, obj host.IPTables, results []datapath.OpResult, done []bool) {
	var opIndexes []int
	for j := i; j < len(ops); j++ {
		if o, ok := opObject(ops[j]).(host.IPTables); ok && o.Family == obj.Family && o.Table == obj.Table {
			opIndexes = append(opIndexes, j)
			done[j] = true
		}
	}
	t, err := n.iptablesTable(obj.Family, obj.Table)
	if err == nil {
		err = n.tableTransaction(t, ops, opIndexes, results)
	}
	if err != nil {
		for _, j := range opIndexes {
			if results[j].Err == nil {
				results[j] = n.refusedResult(ops[j], err)
			}
		}
	}
}

func (n *Netns) refusedResult(op datapath.Op, err error) datapath.OpResult {
	return datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("host %s: %s: %w", n.Name(), op, err)}
}

// tableTransaction applies the operations ops[j], for each j in opIndexes, to the iptables table t. It creates chains
// first, then changes rules, and deletes chains last, whatever the order of the operations.
//
// If a single operation fails, for example because its chain is missing, the failure is stored in results[j], and the
// transaction continues. A returned error means that the whole transaction failed.
func (n *Netns) tableTransaction(t *nfTable, ops []datapath.Op, opIndexes []int, results []datapath.OpResult) error {
	e := n.edit(t)
	fail := func(j int, err error) { results[j] = n.refusedResult(ops[j], err) }
	// Create chains first, because rules refer to them.
	for _, j := range opIndexes {
		if o, ok := ops[j].New.(host.IPTables); ok && o.Rule == "" && !e.exists(o.Chain) {
			if err := e.create(o.Chain); err != nil {
				fail(j, err)
			}
		}
	}
	type change struct {
		del map[string]bool // keys of the rules to delete
		add []host.IPTables
	}
	changes := map[string]*change{}
	changeOf := func(chain string) *change {
		if changes[chain] == nil {
			changes[chain] = &change{del: map[string]bool{}}
		}
		return changes[chain]
	}
	bound := map[string]*rule{} // by key
	for _, j := range opIndexes {
		for _, o := range slices.Concat(t.withCopies(ops[j].Old), t.withCopies(ops[j].New)) {
			if e.exists(o.Chain) {
				changeOf(o.Chain).del[o.Key().Name] = true
			}
		}
		for _, o := range t.withCopies(ops[j].New) {
			r, err := n.bindOp(e, t, o)
			if err != nil {
				fail(j, err)
				break
			}
			bound[o.Key().Name] = r
			changeOf(o.Chain).add = append(changeOf(o.Chain).add, o)
		}
	}
	for _, chain := range slices.Sorted(maps.Keys(changes)) {
		c := changes[chain]
		rules, err := rebuild(t, chain, e.rulesOf(chain), c.del, c.add, bound)
		if err == nil {
			err = e.set(chain, rules)
		}
		if err != nil {
			return err
		}
	}
	// Delete chains last, because they must be empty.
	for _, j := range opIndexes {
		if o := opObject(ops[j]).(host.IPTables); ops[j].Delete() && o.Rule == "" && e.exists(o.Chain) {
			if err := n.checkUnreferenced(e, o.Chain); err != nil {
				fail(j, err)
			} else if err := e.remove(o.Chain); err != nil {
				fail(j, err)
			}
		}
	}
	return e.commit()
}

// withCopies returns the iptables rule o and its copies in kube-proxy's chains, or nil if o is not a rule.
func (t *nfTable) withCopies(o datapath.Object) []host.IPTables {
	r, ok := o.(host.IPTables)
	if !ok || r.Rule == "" {
		return nil
	}
	return kubechains.Expand(r, t.hasRules)
}

func (t *nfTable) hasRules(chain string) bool {
	return t.chains[chain] != nil && len(t.chains[chain].rules) > 0
}

// bindOp converts the agent's iptables rule o into a rule for the table t, and looks up the ipsets that the rule names.
// It returns an error if the rule cannot be installed, for example because its chain or jump target does not exist in
// the transaction e.
func (n *Netns) bindOp(e *chainEdit, t *nfTable, o host.IPTables) (*rule, error) {
	if !e.exists(o.Chain) {
		return nil, fmt.Errorf("chain %s is not declared: %w", o.Chain, errNoChain)
	}
	spec := o.Spec()
	if spec == nil || o.Priority == host.Unmarked || o.Behind != "" {
		return nil, fmt.Errorf("this rule can only be deleted, not installed")
	}
	if to := spec.JumpsTo(); to != "" && !e.exists(to) {
		return nil, fmt.Errorf("chain %s: %w", to, errNoChain)
	}
	return n.bind(t, spec)
}

// checkUnreferenced returns an error if any rule in the transaction e jumps to the named chain. Such a chain cannot be
// deleted.
func (n *Netns) checkUnreferenced(e *chainEdit, chain string) error {
	for _, name := range e.names() {
		for _, r := range e.rulesOf(name) {
			if r.spec.JumpsTo() == chain {
				return fmt.Errorf("chain %s: %w (chain %s jumps there)", chain, errChainUsed, name)
			}
		}
	}
	return nil
}

// rebuild returns the updated rule list of an iptables chain. It starts from oldRules, removes the agent's rules whose
// key names are in deleteKeys, and inserts newRules. host.Arrange chooses the order. The caller must supply the *rule
// for each of newRules in the map rulesByKey.
func rebuild(t *nfTable, chain string, oldRules []*rule, deleteKeys map[string]bool, newRules []host.IPTables,
	rulesByKey map[string]*rule) ([]*rule, error) {
	out := host.Arrange(t.name, chain, oldRules, func(r *rule) *host.RuleSpec { return r.spec }, deleteKeys, newRules,
		func(o host.IPTables) *rule { return rulesByKey[o.Key().Name] })
	if slices.Contains(out, nil) {
		return nil, fmt.Errorf("chain %s: a rule was not bound", chain)
	}
	return out, nil
}

// dump appends the agent's chains and rules in this iptables table to the given slice, and returns the result. A rule
// that is out of order is dumped with its Behind field set, so that it differs from the desired rule.
func (t *nfTable) dump(objects []datapath.Object) []datapath.Object {
	var copied []host.IPTables
	for _, c := range t.ordered() {
		if strings.HasPrefix(c.name, host.SetPrefix) {
			objects = append(objects, host.IPTables{Family: t.fam, Table: t.name, Chain: c.name})
		}
		if !slices.Equal(c.dumpedFrom, c.rules) {
			specs := make([]*host.RuleSpec, len(c.rules))
			for i, r := range c.rules {
				specs[i] = r.spec
			}
			c.dumped, c.dumpedFrom = nil, slices.Clone(c.rules)
			for _, o := range host.DumpChain(t.name, c.name, specs) {
				c.dumped = append(c.dumped, o)
			}
		}
		for _, o := range c.dumped {
			if r := o.(host.IPTables); kubechains.Involves(r) {
				copied = append(copied, r)
			} else {
				objects = append(objects, o)
			}
		}
	}
	for _, r := range kubechains.Fold(copied, t.hasRules) {
		objects = append(objects, r)
	}
	return objects
}
