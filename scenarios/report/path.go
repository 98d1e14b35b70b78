package report

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"towtank/scenarios/runner"
	"towtank/sim/cached"
	"towtank/sim/packet"
)

// Path holds the options for printing a packet's trace, which looks like this:
//
//	request
//	  n1
//	    table 33 ServiceLB    priority=200,tcp,nw_dst=10.96.0.2,… actions=…   ← Service default/web
//	    nat POSTROUTING       -A TOWTANK-POSTROUTING … -j SNAT …
//	✗   route                 no route to 10.10.9.9
//	reply
//	  …
//
// Each device gets a heading, and each table, rule or hop gets a line.
type Path struct {
	// Brief omits the tables that only pass the packet on to the next table.
	Brief bool
	// Stages shows only the lines at which something was decided: flows and rules of a Kubernetes object, NAT, tunnels,
	// and where the packet ended. It omits the actions of flows.
	Stages bool
	// All also shows the packets after the reply, such as the rest of a handshake.
	All bool
	// Drop indicates that the exchange failed because a packet was lost. The packets after the reply are then shown if
	// one of them was dropped.
	Drop bool
	// Mark, if set, highlights the text of a drop.
	Mark func(string) string
}

// Write prints a packet's trace to w, using the options in p.
func (p Path) Write(w io.Writer, lines []runner.TraceLine) {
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

// unmarkBystanders clears the Drop flag, in a copy of the trace, wherever a machine merely ignored a flooded frame for
// another MAC address. There is one exception: if the packet was lost and the trace shows no other drop, the trace is
// returned unchanged. The cause of the loss is then that no machine has the frame's MAC address.
func (p Path) unmarkBystanders(lines []runner.TraceLine) []runner.TraceLine {
	if p.Drop && runner.LastDrop(lines).Text == "" {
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

// isDelivery reports whether a trace line shows the packet reaching its final receiver. The delivery of a tunnel's
// outer packet does not count, because the inner packet continues.
func isDelivery(l runner.TraceLine) bool {
	e, ok := l.Event.(packet.Delivered)
	return ok && !e.Outer
}

// Legs splits a packet trace into at most three parts: the request, the reply and the rest of the exchange. The request
// and the reply each end where the packet reaches its final receiver.
func Legs(lines []runner.TraceLine) [][]runner.TraceLine {
	var out [][]runner.TraceLine
	var leg []runner.TraceLine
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

// continuesAfterFlow reports whether the trace line l shows a flow without actions, and nextLine shows another table
// lookup on the same node. Open vSwitch prints such a flow with "actions=drop". The packet is not dropped, however,
// because the flow's table was only consulted by a resubmit.
func continuesAfterFlow(l, nextLine runner.TraceLine) bool {
	m, ok := l.Event.(packet.Matched)
	if !ok || len(m.Flow.Actions()) > 0 || nextLine.Node != l.Node {
		return false
	}
	switch nextLine.Event.(type) {
	case packet.Matched, packet.Missed, cached.Flow:
		return true
	}
	return false
}

func hasDrop(lines []runner.TraceLine) bool {
	for _, l := range lines {
		if l.Drop {
			return true
		}
	}
	return false
}

var cookieAndTable = regexp.MustCompile(`^cookie=0x[0-9a-f]+, table=\d+, `)

// defaultGotoFlow matches, in the syntax of ovs-ofctl, a table's default flow that passes packets on to another table.
var defaultGotoFlow = regexp.MustCompile(`^priority=0 actions=goto_table:\d+$`)

// onlyPassesThrough reports whether a trace line shows a table miss, or a default flow that passes the packet on to
// another table.
func onlyPassesThrough(l runner.TraceLine) bool {
	return l.Event == packet.Missed{} || defaultGotoFlow.MatchString(lineText(l))
}

// decisiveLines reduces a trace to the lines that decide where the packet goes, or that rewrite it (see isDecision). It
// stops at the last drop or, if nothing was dropped, at the end of the request.
func decisiveLines(lines []runner.TraceLine) []runner.TraceLine {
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
	var out []runner.TraceLine
	for i, l := range lines[:end] {
		// Of consecutive decisions in one table, keep the last, which shows the outcome. Also keep the flow that caused
		// a drop.
		sameStage := i+1 < end && lines[i+1].Where == l.Where && lines[i+1].Node == l.Node
		nextDrops := sameStage && lines[i+1].Drop
		byFlow := nextDrops && lines[i+1].Event == packet.FlowDropped{}
		superseded := sameStage && !nextDrops && isDecision(lines[i+1])
		if byFlow || (isDecision(l) && !superseded) {
			out = append(out, l)
		}
	}
	return out
}

// isDecision reports whether a trace line decides where the packet goes, or rewrites the packet. Such a line shows a
// tunnel, NAT, a drop, a delivery, state from earlier packets, an action of the agent, or a flow or rule that belongs
// to a Kubernetes object.
func isDecision(l runner.TraceLine) bool {
	switch l.Event.(type) {
	case packet.Tunnelled, packet.Translated, cached.Connection, cached.Flow, cached.Neighbour:
		return true
	}
	ownedByObject := l.Owner != "" && l.Owner != "host"
	return l.Drop || ownedByObject || isDelivery(l) || l.Where == "agent"
}

var actionsPattern = regexp.MustCompile(` actions=\S+`)

// lineText returns the text of a trace line without the OpenFlow cookie and table number. If the line's flow or rule
// belongs to a Kubernetes object, the object's name is appended.
func lineText(l runner.TraceLine) string {
	text := cookieAndTable.ReplaceAllString(l.Text, "")
	if l.Owner != "" && l.Owner != "host" {
		text += "  ← " + l.Owner
	}
	return text
}

// Verdict returns a one-line summary of what happened to the packet that a scenario step traced. For a lost packet, the
// summary includes where the packet was dropped.
func Verdict(s runner.Step) string {
	if s.Got.Verdict == "" {
		return "verdict: unknown"
	}
	text := "verdict: " + s.Got.String()
	if l := runner.LastDrop(s.Trace); isLost(s.Got.Verdict) && l.Text != "" && l.Text != s.Got.Note &&
		lineText(l) != s.Got.Note {
		return fmt.Sprintf("%s, on %s, %s: %s", text, l.Node, l.Where, lineText(l))
	}
	return text
}

// isLost reports whether verdict means that a packet was silently dropped.
func isLost(verdict string) bool { return verdict == "drop" || verdict == "unclosed" }
