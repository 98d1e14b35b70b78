package kubeproxy

import (
	"slices"
	"strconv"
	"strings"

	"towtank/datapath/host"
)

// SavedRules is the output of Program+"-save", where Program is a name such as iptables or ip6tables-legacy.
type SavedRules struct {
	Program string
	Text    string
	// Jumps has the jumps in the built-in chains that Program cannot read, because they have native nftables rules.
	Jumps []Jump
}

// Jump is an nftables rule that leads from Chain to the chain Target.
type Jump struct {
	Table, Chain string
	Handle       uint64
	Target       string
}

// Other programs, such as portmap, may jump to markChain. postroutingChain masquerades the packets with that mark.
const (
	markChain        = "KUBE-MARK-MASQ"
	postroutingChain = "KUBE-POSTROUTING"
)

// The chains of kube-proxy's iptables and IPVS modes. The prefix KUBE- would not do, because the kubelet and
// kube-router use it too.
var (
	chainNames = []string{
		"KUBE-SERVICES", "KUBE-EXTERNAL-SERVICES", "KUBE-NODEPORTS", "KUBE-FORWARD", "KUBE-PROXY-FIREWALL",
		"KUBE-PROXY-CANARY", "KUBE-NODE-PORT", "KUBE-LOAD-BALANCER", "KUBE-SOURCE-RANGES-FIREWALL", "KUBE-IPVS-FILTER",
		"KUBE-IPVS-OUT-FILTER", markChain, postroutingChain,
	}
	chainPrefixes = []string{"KUBE-SVC-", "KUBE-SVL-", "KUBE-EXT-", "KUBE-FW-", "KUBE-SEP-", "KUBE-XLB-"}
)

// IsChain reports whether kube-proxy creates an iptables chain with this name.
func IsChain(name string) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	return slices.Contains(chainNames, name) || slices.ContainsFunc(chainPrefixes, hasPrefix)
}

// chainsPerStep limits the chains that one run of iptables-restore changes, so that it ends well within its timeout.
const chainsPerStep = 1000

type table struct {
	name   string
	chains []string
	rules  []rule
}

type rule struct {
	chain string
	text  string // without "-A CHAIN"
}

// target returns the chain to which the rule jumps, or "". Such a target has no options, so it is the last word.
func (r rule) target() string {
	space := strings.LastIndexByte(r.text, ' ')
	if space < 0 || !(strings.HasSuffix(r.text[:space], "-j") || strings.HasSuffix(r.text[:space], "-g")) {
		return ""
	}
	return r.text[space+1:]
}

// option returns the value of the named option in the words of a rule. It returns "" if the option is missing or
// negated.
func option(words []string, name string) string {
	i := slices.Index(words, name)
	if i < 0 || i+1 == len(words) || (i > 0 && words[i-1] == "!") {
		return ""
	}
	return words[i+1]
}

func parseTables(text string) []*table {
	var tables []*table
	current := &table{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "*"):
			current = &table{name: line[1:]}
			tables = append(tables, current)
		case strings.HasPrefix(line, ":"):
			name, _, _ := strings.Cut(line[1:], " ")
			current.chains = append(current.chains, name)
		case strings.HasPrefix(line, "-A "):
			chain, text, _ := strings.Cut(line[len("-A "):], " ")
			current.rules = append(current.rules, rule{chain, text})
		}
	}
	return tables
}

// addIPTables adds the leftovers in the saved rules. It returns the ipsets that the remaining rules use.
func (l *Leftovers) addIPTables(saved SavedRules) (setsInUse []string) {
	tables := parseTables(saved.Text)
	// The table mangle comes last. If a kube-proxy runs unnoticed, the loss of its canary chain there makes it write
	// all its rules again.
	if i := slices.IndexFunc(tables, func(t *table) bool { return t.name == "mangle" }); i >= 0 {
		mangle := tables[i]
		tables = append(slices.Delete(tables, i, i+1), mangle)
	}
	for _, t := range tables {
		setsInUse = append(setsInUse, l.addTable(saved.Program, t)...)
	}
	for _, jump := range saved.Jumps {
		l.addJump(saved.Program, jump)
	}
	return setsInUse
}

// addJump adds a jump that only nft can delete, if it leads to kube-proxy. The chains that masquerade stay in use,
// because the rules that may need them cannot be read.
func (l *Leftovers) addJump(program string, j Jump) {
	if !IsChain(j.Target) || j.Target == markChain || j.Target == postroutingChain {
		return
	}
	family, _, _ := strings.Cut(program, "tables")
	command := []string{"nft", "delete", "rule", family, j.Table, j.Chain, "handle", strconv.FormatUint(j.Handle, 10)}
	l.IsActive = true
	l.addPart(program + " rules")
	l.Disable = append(l.Disable, Step{Command: command})
}

// addTable adds the leftovers in one iptables table. It returns the ipsets that the remaining rules use.
//
// No rule of another program is changed. If such a rule jumps to a chain of kube-proxy, that chain is only emptied.
func (l *Leftovers) addTable(program string, t *table) (setsInUse []string) {
	keepsMasquerade := t.needsMasquerade()
	isLeftover := func(chain string) bool {
		return IsChain(chain) && !(keepsMasquerade && (chain == markChain || chain == postroutingChain))
	}
	builtin := host.BuiltinChains(t.name)
	var disable []string
	hasRules := map[string]bool{}
	isPinned := map[string]bool{}
	for _, r := range t.rules {
		switch {
		case isLeftover(r.chain):
			hasRules[r.chain] = true
			l.addRuleFrontend(t.name, r)
		case isLeftover(r.target()) && slices.Contains(builtin, r.chain):
			disable = append(disable, "-D "+r.chain+" "+r.text)
			l.IsActive = l.IsActive || (r.target() != markChain && r.target() != postroutingChain)
			l.addRuleFrontend(t.name, r)
		default:
			isPinned[r.target()] = true
			setsInUse = append(setsInUse, r.sets()...)
		}
	}
	var flushes, deletions []string
	for _, chain := range t.chains {
		switch {
		case !isLeftover(chain):
		case !isPinned[chain]:
			// In the input of iptables-restore, the declaration of an existing chain empties it.
			flushes = append(flushes, ":"+chain+" - [0:0]")
			deletions = append(deletions, "-X "+chain)
		case hasRules[chain]:
			disable = append(disable, "-F "+chain)
		}
	}
	if len(disable)+len(deletions) > 0 {
		l.addPart(program + " rules")
	}
	l.Disable = append(l.Disable, restoreSteps(program, t.name, disable)...)
	l.Delete = append(l.Delete, restoreSteps(program, t.name, append(flushes, deletions...))...)
	return setsInUse
}

// needsMasquerade reports whether markChain and postroutingChain must stay, because another program jumps to one of
// them. That is also assumed if a chain is the target of a rule, but could not be read.
func (t *table) needsMasquerade() bool {
	return slices.ContainsFunc(t.rules, func(r rule) bool {
		switch r.target() {
		case markChain:
			return !IsChain(r.chain)
		case postroutingChain:
			return r.chain != "POSTROUTING" || !slices.Contains(t.chains, postroutingChain)
		}
		return false
	})
}

// sets returns the names of the ipsets that the rule uses.
func (r rule) sets() (names []string) {
	words := strings.Fields(r.text)
	for i := 1; i < len(words); i++ {
		if slices.Contains([]string{"--match-set", "--add-set", "--del-set"}, words[i-1]) {
			names = append(names, words[i])
		}
	}
	return names
}

// addRuleFrontend records the frontend that a rule of kube-proxy matches, if the rule is in the table nat.
func (l *Leftovers) addRuleFrontend(table string, r rule) {
	if table != "nat" || !strings.Contains(r.text, "--dport") {
		return
	}
	words := strings.Fields(r.text)
	address, _, _ := strings.Cut(option(words, "-d"), "/")
	l.addFrontend(option(words, "-p"), address, option(words, "--dport"))
}

// restoreSteps returns the steps that pass the given lines for one table to iptables-restore.
func restoreSteps(program, table string, lines []string) (steps []Step) {
	for part := range slices.Chunk(lines, chainsPerStep) {
		steps = append(steps, Step{
			Command: []string{program + "-restore", "--noflush", "--wait"},
			Input:   "*" + table + "\n" + strings.Join(part, "\n") + "\nCOMMIT\n",
		})
	}
	return steps
}
