package sim

import (
	"slices"

	"towtank/sim/cached"
	"towtank/sim/host"
	"towtank/sim/packet"
)

// keepStaleNeighbours returns a trace without the uses of correct neighbour entries, which almost every hop has. It
// adds the reason to each use of a wrong entry.
func (w *World) keepStaleNeighbours(steps []packet.TraceStep) []packet.TraceStep {
	kept := steps[:0]
	for i, step := range steps {
		if entry, isNeighbour := step.Event.(cached.Neighbour); isNeighbour {
			entry.Stale = w.whyStale(entry, steps[i+1:])
			if entry.Stale == "" {
				continue
			}
			step = packet.StepOf(step.Node, step.Where, entry, false)
		}
		kept = append(kept, step)
	}
	return kept
}

// whyStale says what is wrong with a neighbour entry, or returns "". An entry is wrong if it leads to a node that does
// not hold the address, or if the later steps of the trace show that the address's owner ignored the frame.
func (w *World) whyStale(entry cached.Neighbour, later []packet.TraceStep) string {
	for _, n := range w.nodeOrder {
		switch {
		case n.mac != entry.MAC:
		case n.transport(entry.Addr.Is6()) == entry.Addr, n.up && n.ns.Holds(entry.Addr):
			return ""
		default:
			return "that is " + n.name + ", which does not hold the address"
		}
	}
	for _, step := range later {
		ignored, isIgnored := step.Event.(packet.OtherMAC)
		if !isIgnored || ignored.Frame != entry.MAC {
			continue
		}
		for _, ns := range w.allNamespaces() {
			if ns.Holds(entry.Addr) && hasMAC(ns, ignored.Link) && !hasMAC(ns, entry.MAC) {
				return step.Node + " has the address at " + ignored.Link.String()
			}
		}
	}
	return ""
}

func hasMAC(ns *host.Netns, mac packet.MAC) bool {
	return slices.ContainsFunc(ns.Links(), func(l *host.Link) bool { return l.MAC() == mac })
}
