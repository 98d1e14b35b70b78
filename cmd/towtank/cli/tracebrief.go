package cli

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"towtank/lib/lists"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// steeringOwner matches the description of a Service, an Egress or a network policy in a packet trace. A trace names
// the Kubernetes object that owns each flow or rule, and trace --brief prints only these kinds.
var steeringOwner = regexp.MustCompile(`^(Service|Egress|\w*NetworkPolicy) `)

// writeBriefPath prints one line for each machine on a packet's path, for trace --brief. The path ends where the packet
// arrives or, if the connection is dropped, at the last drop.
func writeBriefPath(w io.Writer, lines []runner.TraceLine, path report.Path) {
	if len(lines) == 0 {
		return
	}
	end := len(report.Legs(lines)[0])
	isBystander := func(l runner.TraceLine) bool {
		_, isForAnother := l.Event.(packet.OtherMAC)
		return isForAnother
	}
	hasCause := runner.LastDrop(lines).Text != ""
	for i, l := range lines {
		if l.Drop && path.Drop && !(hasCause && isBystander(l)) {
			end = i + 1
		}
	}
	hops := slices.DeleteFunc(slices.Clone(lines[:end]), func(l runner.TraceLine) bool {
		return (isBystander(l) || l.Node == "fabric") && l != lines[end-1]
	})
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	var words []string
	for i, l := range hops {
		if steeringOwner.MatchString(l.Owner) {
			words = lists.Union(words, l.Owner)
		}
		isLast := i == len(hops)-1
		switch e := l.Event.(type) {
		case packet.Tunnelled:
			words = lists.Union(words, "through the tunnel "+e.String())
		case packet.Delivered:
			if !e.Outer {
				words = append(words, e.String())
			}
		}
		if l.Drop && isLast {
			words = append(words, path.Mark("✗ dropped in "+l.Where))
		}
		if !isLast && hops[i+1].Node == l.Node {
			continue
		}
		if words == nil && l.Node == hops[0].Node {
			words = []string{"sends"}
		} else if words == nil {
			words = []string{"passes it on"}
		}
		fmt.Fprintf(table, "  %s\t%s\n", l.Node, strings.Join(words, "; "))
		words = nil
	}
	_ = table.Flush() // Main reports write errors
}
