//go:build linux

package netns

import (
	"strings"

	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/frames"
	"towtank/sim/packet"
)

// This file applies the exemption nat-rules-removed on real nodes.

// natRules is the wireChecker's record of the rules with which a node masquerades.
type natRules struct {
	// lost is set from a command that has removed the rules until the node has settled with them again.
	lost bool
	// While a command runs, it is not known yet whether the rules are lost, so untranslated frames wait in undecided.
	commandRuns bool
	undecided   []untranslatedFrame
}

// untranslatedFrame is a frame whose source address the node should have translated, and the violation's text.
type untranslatedFrame struct {
	p      *packet.Packet
	reason string
}

// beginCommand records that a scenario's shell command starts on the named node.
func (w *wireChecker) beginCommand(node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.natByNode[node]
	r.commandRuns = true
	w.natByNode[node] = r
}

// endCommand records whether the named node still has its rules after the command, and judges the frames that waited.
func (w *wireChecker) endCommand(node string, hasRules bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.natByNode[node]
	w.natByNode[node] = natRules{lost: r.lost || !hasRules}
	for _, f := range r.undecided {
		w.recordViolation(node, f.reason, f.p)
	}
}

// excusesLostRules reports whether the wrong source of the frame p is, or may turn out to be, due to missing rules on
// the named node. In that case, it takes care of the verdict. The caller must hold w.mu.
func (w *wireChecker) excusesLostRules(node, reason string, p *packet.Packet) bool {
	r := w.natByNode[node]
	isUntranslated := p.IsIP() && p.Inner == nil && (containsAddr(w.opts.pods, p.Src) || invariant.Unroutable(p.Src))
	switch {
	case !isUntranslated:
		return false
	case r.lost:
		w.c.invariants.Record(frames.SourceRule, frames.DecideWithoutNATRules(frames.SourceFailure(node, reason, p)))
	case r.commandRuns:
		r.undecided = append(r.undecided, untranslatedFrame{p, reason})
		w.natByNode[node] = r
	}
	return r.lost || r.commandRuns
}

// endLossOfNATRules ends the exemption for the settled node m, if it has its rules again. All frames that the node has
// sent before must have been checked.
func (w *wireChecker) endLossOfNATRules(m *machine) {
	w.mu.Lock()
	lost := w.natByNode[m.name].lost
	w.mu.Unlock()
	if lost && m.hasNATRules() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.natByNode, m.name)
	}
}

// hasNATRules reports whether Towtank has a jump from POSTROUTING and a MASQUERADE rule in each IP family of the node.
// Rules that cannot be read count as present, so that they excuse nothing.
func (m *machine) hasNATRules() bool {
	for _, cidr := range m.podCIDRs {
		program := "iptables"
		if cidr.Addr().Is6() {
			program = "ip6tables"
		}
		rules, err := m.exec(program + " -t nat -S")
		if err != nil {
			return true
		}
		var jumps, masquerades bool
		for rule := range strings.Lines(rules) {
			jumps = jumps || (strings.HasPrefix(rule, "-A POSTROUTING ") && strings.Contains(rule, "-j "+host.SetPrefix))
			masquerades = masquerades ||
				(strings.HasPrefix(rule, "-A "+host.SetPrefix) && strings.Contains(rule, "-j MASQUERADE"))
		}
		if !jumps || !masquerades {
			return false
		}
	}
	return true
}
