package policies

import (
	"cmp"
	"hash/fnv"
	"slices"
	"strings"

	"towtank/agent/config"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
)

// ruleIDs assigns an OpenFlow conjunction ID to each rule. The IDs depend only on the set of rules, so a restarted
// agent computes the same IDs.
//
// The upper 24 bits are a hash of the rule's name. The lower 8 bits are its position among the rules with that hash,
// counted from rule.FirstID. A tenant can choose names whose hashes collide, so the rules that do not fit get overflow
// IDs, whose lower 8 bits are below rule.FirstID.
type ruleIDs struct {
	namesByHash *reads.Table[uint32, []string] // sorted rule names
	overflow    reads.Mutable[string, uint32]
	// bits and perHash are hashBits and rulesPerHash, unless a test has lowered them.
	bits, perHash int
}

const (
	hashBits     = 24
	rulesPerHash = 0x100 - rule.FirstID
)

func newRuleIDs(g *reads.Graph, policies *reads.Table[string, *rule.Policy], t config.Thresholds) *ruleIDs {
	ids := &ruleIDs{
		overflow: reads.NewTable[string, uint32](g),
		bits:     cmp.Or(t.RuleHashBits, hashBits), perHash: cmp.Or(t.RulesPerHash, rulesPerHash),
	}
	addRuleNames := func(name string, p *rule.Policy, add func(uint32, string)) {
		for _, r := range p.Rules {
			add(ids.hashOf(name+"/"+r.Name), name+"/"+r.Name)
		}
	}
	ids.namesByHash = reads.Index(policies, strings.Compare, addRuleNames)
	crowded := reads.Project(ids.namesByHash, func(_ uint32, names []string) (bool, bool) {
		return true, len(names) > ids.perHash
	})
	g.Rule(func() {
		rows := map[string]uint32{}
		for _, hash := range reads.Keys(crowded.Keyed, func(a, b uint32) int { return int(a) - int(b) }) {
			for _, name := range ids.namesByHash.Get(hash)[ids.perHash:] {
				n := uint32(len(rows))
				rows[name] = (n/rule.FirstID+1)<<8 | n%rule.FirstID
			}
		}
		reads.Replace(ids.overflow, rows)
	})
	return ids
}

// of returns the OpenFlow conjunction ID of the named policy rule. The name consists of the policy's name, a slash, and
// the rule's path, such as ingress[0].
func (ids *ruleIDs) of(name string) uint32 {
	hash := ids.hashOf(name)
	if at, _ := slices.BinarySearch(ids.namesByHash.Get(hash), name); at < ids.perHash {
		return hash<<8 | uint32(at+rule.FirstID)
	}
	return ids.overflow.Get(name)
}

func (ids *ruleIDs) hashOf(name string) uint32 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name))
	return (h.Sum32()>>hashBits ^ h.Sum32()) & (1<<ids.bits - 1)
}
