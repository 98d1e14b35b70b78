package report

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"towtank/scenarios"
	"towtank/sim/packet"
)

// Path is how the way of a packet is written:
//
//	request
//	  n1
//	    table 33 ServiceLB    priority=200,tcp,nw_dst=10.96.0.2,… actions=…   ← Service default/web
//	    nat POSTROUTING       -A TOWTANK-POSTROUTING … -j SNAT …
//	✗   route                 no route to 10.10.9.9
//	reply
//	  …
//
// One heading for each device, one line for each table, rule or hop.
type Path struct {
	// Brief leaves out the tables that only lead to the next one.
	Brief bool
	// Stages shows only where something was decided: what belongs to a Kubernetes object, translations, tunnels, and
	// where the packet ended; without the actions of flows.
	Stages bool
	// All shows what comes after the reply (the rest of a handshake), too.
	All bool
	// Drop says that the exchange failed by silence: what comes after the reply is shown if something
	// is dropped there.
	Drop bool
	// Mark makes a drop stand out; it may be nil.
	Mark func(string) string
}

// Write writes the lines of a trace.
func (p Path) Write(w io.Writer, lines []scenarios.TraceLine) {
	mark := p.Mark
	if mark == nil {
		mark = func(s string) string { return s }
	}
	lines = p.unmarkBystanders(lines)
	width := 0
	for _, l := range lines {
		width = max(width, utf8.RuneCountInString(l.Where))
	}
	width = min(width, 28)
	if p.Stages {
		lines = decisiveLines(lines)
	}
	for i, leg := range Legs(lines) {
		if i >= len(legNames)-1 && !p.All && !(p.Drop && hasDrop(leg)) {
			fmt.Fprintf(w, "  %s: %d lines\n", legNames[len(legNames)-1], len(leg))
			return
		}
		fmt.Fprintf(w, "  %s\n", legNames[min(i, len(legNames)-1)])
		node := ""
		for j, l := range leg {
			if p.Brief && !l.Drop && onlyPassesThrough(l) {
				continue
			}
			if l.Node != node {
				node = l.Node
				fmt.Fprintf(w, "    %s\n", node)
			}
			begin := "     "
			text := lineText(l)
			if p.Stages && !l.Drop {
				text = actionsPattern.ReplaceAllString(text, "")
			} else if j+1 < len(leg) && continuesAfterFlow(l, leg[j+1]) {
				text = actionsPattern.ReplaceAllString(text, " (no actions; the packet continues)")
			}
			if l.Drop {
				begin, text = mark("    ✗"), mark(text)
			}
			fmt.Fprintf(w, "%s %s%s  %s\n", begin, l.Where,
				strings.Repeat(" ", max(0, width-utf8.RuneCountInString(l.Where))), text)
		}
	}
}

// unmarkBystanders returns lines in which a machine that ignores a flooded frame does not count as a drop. If nothing
// else explains a lost packet, those machines stay marked, because the frame had a MAC address that none of them has.
func (p Path) unmarkBystanders(lines []scenarios.TraceLine) []scenarios.TraceLine {
	if p.Drop && scenarios.LastDrop(lines).Text == "" {
		return lines
	}
	lines = slices.Clone(lines)
	for i, l := range lines {
		if _, ignored := l.Event.(packet.OtherMAC); ignored {
			lines[i].Drop = false
		}
	}
	return lines
}

var legNames = []string{"request", "reply", "the rest of the exchange"}

// isDelivery reports whether a line ends the way of a packet: a host took it in. Tunnel packets are taken in and go on.
func isDelivery(l scenarios.TraceLine) bool {
	e, ok := l.Event.(packet.Delivered)
	return ok && !e.Outer
}

// Legs divides a trace where a packet reached a host: request, reply, and what follows.
func Legs(lines []scenarios.TraceLine) [][]scenarios.TraceLine {
	var out [][]scenarios.TraceLine
	var leg []scenarios.TraceLine
	for _, l := range lines {
		leg = append(leg, l)
		if isDelivery(l) && len(out) < len(legNames)-1 {
			out = append(out, leg)
			leg = nil
		}
	}
	if len(leg) > 0 {
		out = append(out, leg)
	}
	return out
}

// continuesAfterFlow reports whether a line is a flow without actions after which the switch goes on with the packet, because the
// table was only consulted (resubmit). Open vSwitch prints such a flow with "actions=drop".
func continuesAfterFlow(l, next scenarios.TraceLine) bool {
	m, ok := l.Event.(packet.Matched)
	if !ok || len(m.Flow.Actions()) > 0 || next.Node != l.Node {
		return false
	}
	_, matched := next.Event.(packet.Matched)
	return matched || next.Event == packet.Missed{}
}

func hasDrop(lines []scenarios.TraceLine) bool {
	for _, l := range lines {
		if l.Drop {
			return true
		}
	}
	return false
}

var cookieAndTable = regexp.MustCompile(`^cookie=0x[0-9a-f]+, table=\d+, `)

// defaultGotoFlow is the flow, in the syntax of ovs-ofctl, with which a table leads to the next one.
var defaultGotoFlow = regexp.MustCompile(`^priority=0 actions=goto_table:\d+$`)

// onlyPassesThrough reports whether a packet only passes through the table of a line.
func onlyPassesThrough(l scenarios.TraceLine) bool {
	return l.Event == packet.Missed{} || defaultGotoFlow.MatchString(lineText(l))
}

// decisiveLines keeps the lines of a way at which something was decided, up to where the packet ended; the answer only if that
// is where it ended.
func decisiveLines(lines []scenarios.TraceLine) []scenarios.TraceLine {
	end := 0
	if legs := Legs(lines); len(legs) > 0 {
		end = len(legs[0])
	}
	for i, l := range slices.Backward(lines) {
		if l.Drop {
			end = i + 1
			break
		}
	}
	var out []scenarios.TraceLine
	for i, l := range lines[:end] {
		// Of several lines of one table the last one says what came of it. Before a drop stands the flow that did it.
		sameStage := i+1 < end && lines[i+1].Where == l.Where && lines[i+1].Node == l.Node
		nextDrops := sameStage && lines[i+1].Drop
		byFlow := nextDrops && lines[i+1].Event == packet.FlowDropped{}
		if byFlow || (isDecision(l) && (nextDrops || !sameStage || !isDecision(lines[i+1]))) {
			out = append(out, l)
		}
	}
	return out
}

// isDecision reports whether a line says where a packet goes, or what it is from here on.
func isDecision(l scenarios.TraceLine) bool {
	switch l.Event.(type) {
	case packet.Tunnelled, packet.Translated:
		return true
	}
	return l.Drop || (l.Owner != "" && l.Owner != "host") || isDelivery(l) || l.Where == "agent"
}

var actionsPattern = regexp.MustCompile(` actions=\S+`)

// lineText is the text of a line without what other columns say, with the owner unless that is the node
// itself.
func lineText(l scenarios.TraceLine) string {
	text := cookieAndTable.ReplaceAllString(l.Text, "")
	if l.Owner != "" && l.Owner != "host" {
		text += "  ← " + l.Owner
	}
	return text
}

// Verdict says in one line what became of a traced packet.
func Verdict(s scenarios.Step) string {
	if s.Got.Verdict == "" {
		return "verdict: unknown"
	}
	text := "verdict: " + s.Got.String()
	if l := scenarios.LastDrop(s.Trace); isLost(s.Got.Verdict) && l.Text != "" && l.Text != s.Got.Note &&
		lineText(l) != s.Got.Note {
		return fmt.Sprintf("%s, on %s, %s: %s", text, l.Node, l.Where, lineText(l))
	}
	return text
}

// isLost reports whether a verdict says that a packet went nowhere.
func isLost(verdict string) bool { return verdict == "drop" || verdict == "unclosed" }
