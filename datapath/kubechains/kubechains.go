// Package kubechains keeps copies of Towtank's rules at the top of kube-proxy's filter chains.
//
// kube-proxy leaves rules that drop or reject packets for Service addresses. A RETURN inside its chains skips only
// those rules, whereas an ACCEPT before the chains would skip the administrator's rules too.
//
// The agent cannot know which of the chains exist. So it writes its rules to the chain Template, to which nothing
// jumps. The Linux driver and the model of Linux apply each write to the copies too (Expand), and report a missing
// copy as a fault of the original (Fold).
package kubechains

import (
	"slices"

	"towtank/datapath/host"
)

// Template is the chain of the filter table whose rules are copied.
const Template = "TOWTANK-KUBE-PROXY"

// Names lists the chains of the filter table in which kube-proxy drops or rejects packets for Service addresses.
var Names = []string{"KUBE-EXTERNAL-SERVICES", "KUBE-PROXY-FIREWALL", "KUBE-SERVICES"}

// Expand returns the given rule, followed by its copies if the rule is in Template. The function hasRules reports
// whether a chain of the rule's table exists and is not empty. Only such chains get a copy.
func Expand(rule host.IPTables, hasRules func(chain string) bool) []host.IPTables {
	out := []host.IPTables{rule}
	if rule.Chain != Template || rule.Rule == "" {
		return out
	}
	for _, chain := range Names {
		if hasRules(chain) {
			rule.Chain = chain
			out = append(out, rule)
		}
	}
	return out
}

// Involves reports whether the object o is a rule in Template, or a copy of such a rule.
func Involves(o host.IPTables) bool {
	return o.Table == "filter" && o.Rule != "" && (o.Chain == Template || slices.Contains(Names, o.Chain))
}

// Fold takes Towtank's objects in one iptables table, and replaces each rule of Template and its copies with one rule
// in Template. That rule has the field Behind set if the original or a copy is missing or misplaced, so that the agent
// writes or deletes all of them. hasRules is as for Expand.
func Fold(dump []host.IPTables, hasRules func(chain string) bool) (out []host.IPTables) {
	var originals []host.IPTables
	for _, o := range dump {
		if !Involves(o) {
			out = append(out, o)
			continue
		}
		o.Chain = Template
		o.Behind = ""
		if !slices.Contains(originals, o) {
			originals = append(originals, o)
		}
	}
	for _, original := range originals {
		for _, wanted := range Expand(original, hasRules) {
			if !slices.Contains(dump, wanted) {
				original.Behind = wanted.Chain
			}
		}
		out = append(out, original)
	}
	return out
}
