package gate

import (
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
)

// compareRouting records how the routing of a Service or a route has changed: requests that go to other backends, and
// hosts and paths that are added or removed. oldLine and newLine describe the Service or route in the older and the
// newer cluster.
func (c *comparison) compareRouting(oldLine, newLine *facts.Line) {
	if len(newLine.Routings) == 0 {
		return
	}
	var clients bitset.Set
	mayWork := func(o *facts.Outcome) bool { return o.MayPass() || o.IsEmpty() }
	for _, from := range c.after.Clients {
		old := oldLine.Of(c.earlier[from.Index])
		now := newLine.Of(from)
		// A connection that starts or stops working is reported as a separate change.
		if mayWork(old) && mayWork(now) && old.Broken == now.Broken && from.Kind != model.FromAssumed {
			clients.Add(from.Index)
		}
	}
	if clients.Empty() {
		return
	}
	note := func(what string, m plan.Match, before, after string, reasons ...string) {
		change := Change{What: what, To: newLine.Target, Before: before, After: after, Line: newLine, Clients: clients,
			Reasons: reasons, edited: c.causes(false, nil, slices.Concat(oldLine.Related, newLine.Related), nil)}
		if m.Host != "" {
			change.To += " at " + m.String()
		}
		change.Target = change.To
		change.Expected = (what == Lost || what == Rerouted) && c.acceptsLossOfAll(clients, oldLine, newLine)
		c.add(change, true)
	}
	for _, old := range oldLine.Routings {
		switch now := c.routingFor(old.Match, newLine); {
		case now == nil:
			note(Lost, old.Match, "✓", "-")
		case c.isRerouted(old, *now):
			note(Rerouted, old.Match, describeRouting(old), describeRouting(*now))
		case now.Match != old.Match:
			why := "The rule is gone, and the rule for " + now.Match.String() + " takes its requests."
			note(Unsure, old.Match, "✓", "✓", why)
		}
	}
	for _, now := range newLine.Routings {
		if !slices.ContainsFunc(oldLine.Routings, func(old facts.Routing) bool { return old.Match == now.Match }) {
			note(Gained, now.Match, "-", "✓")
		}
	}
}

// routingFor returns the routing rule of the newer cluster that handles the requests m, such as a host and a path. l is
// a Service or a route. If l has a rule for exactly m, that rule is the result. Otherwise the result is the most
// specific rule that covers m, in l or in another route, or nil if there is none.
//
// A rule of another route counts only if it names the same host as m, because a route for any host may belong to
// another ingress controller.
func (c *comparison) routingFor(m plan.Match, l *facts.Line) (best *facts.Routing) {
	if i := slices.IndexFunc(l.Routings, func(lead facts.Routing) bool { return lead.Match == m }); i >= 0 {
		return &l.Routings[i]
	}
	for _, other := range c.after.Lines {
		for i, lead := range other.Routings {
			isBeside := other == l || (other.Kind == facts.ToRoute && lead.Host == m.Host && m.Host != plan.AnyHost)
			if isBeside && lead.Covers(m) && (best == nil || best.Covers(lead.Match)) {
				best = &other.Routings[i]
			}
		}
	}
	return best
}

// isRerouted reports whether the same requests go to a different application in the newer cluster. oldRouting and
// newRouting describe where they go in the older and the newer cluster.
//
// A workload that is only renamed, or whose port number changes, is still the same application. isRerouted assumes such
// a case if the old backend no longer exists, and the new backend did not exist before.
func (c *comparison) isRerouted(oldRouting, newRouting facts.Routing) bool {
	// movesTo reports whether lead has a backend that other lacks, although the backend exists in the cluster of other.
	movesTo := func(lead, other facts.Routing, of *facts.Facts) bool {
		return slices.ContainsFunc(lead.Backends, func(b facts.Backend) bool {
			isSame := func(o facts.Backend) bool { return o.Of.Name == b.Of.Name && o.Port == b.Port }
			from := runningClient(of, b.Of.Name)
			return !slices.ContainsFunc(other.Backends, isSame) && from != nil && from.Kind != model.FromAssumed &&
				slices.ContainsFunc(from.Workload.Pods, func(p *model.Pod) bool {
					isOtherWorkload := !slices.ContainsFunc(other.Backends,
						func(o facts.Backend) bool { return o.Of.Name == b.Of.Name })
					return model.IsReady(p.Pod) && (isOtherWorkload || model.Serves(p, b.Port.First, b.Port.Protocol))
				})
		})
	}
	switch {
	case len(oldRouting.Backends)+len(oldRouting.Others) == 0, len(newRouting.Backends)+len(newRouting.Others) == 0:
		return false
	case len(oldRouting.Others) > 0 && len(newRouting.Others) > 0 &&
		describeRouting(oldRouting) != describeRouting(newRouting):
		return true
	}
	return movesTo(oldRouting, newRouting, c.after) || movesTo(newRouting, oldRouting, c.before)
}

func describeRouting(lead facts.Routing) string {
	names := slices.Clone(lead.Others)
	for _, b := range lead.Backends {
		names = append(names, strings.TrimSuffix(b.Of.Name+":"+b.Port.Short(), ":"))
	}
	slices.Sort(names)
	return "to " + strings.Join(names, ", ")
}
