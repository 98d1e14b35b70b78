package main

import (
	"towtank/internal/invariant"
	"towtank/internal/invariant/connection"
	"towtank/internal/invariant/dns"
	received "towtank/internal/invariant/history"
	"towtank/internal/invariant/policy"
	"towtank/internal/invariant/trials"
	"towtank/sim"
)

// denials applies the agent's rule for policies to the connections that kube-proxy serves.
type denialChecker struct {
	world    *sim.World
	judge    invariant.Judge
	policies *policy.Checker
}

func newDenialChecker(w *sim.World, h *received.Cluster) *denialChecker {
	d := &denialChecker{world: w}
	sender := trials.NewSender(h, &d.judge)
	d.policies = policy.New(h, sender, &d.judge)
	dns.New(h, sender, &d.judge, d.policies)
	previousHook := w.BeforeTold
	w.BeforeTold = func(n *sim.Node, ev any) {
		if previousHook != nil {
			previousHook(n, ev)
		}
		d.policies.BeforeTold(n, ev)
	}
	return d
}

// wrong says why policies should not have dropped a connection, or returns "".
func (d *denialChecker) checkDrop(dial *connection.Dial, o trials.Observation) string {
	way := new(policy.WayOf(o.Flow))
	way.Entry, way.Kept = dial.View.Node, true
	if !dial.Answer.Local && masqueraded(d.world.Node(dial.View.Node), &o) {
		way = nil // the policies must deny the address that they saw
	}
	before := d.judge.Tally().Total().Failed
	d.policies.Denied(&o, way)
	for _, failure := range d.judge.Take() {
		return failure.Detail
	}
	if d.judge.Tally().Total().Failed > before { // the judge describes each cause only once
		return "policies drop it, although they allow it: " + o.Result.Denied.String()
	}
	return ""
}

// masqueraded reports whether a denied connection had an address of the node whose kube-proxy served it, where
// docs/reference/policies.md says so. A client and an endpoint that are both on that node are never such a case.
func masqueraded(entry *sim.Node, o *trials.Observation) bool {
	drop := o.Result.Denied
	v6 := drop.From.Is6()
	if drop.Node == entry.Name() {
		return o.Flow.From.Node != entry && drop.From == entry.Gateway(v6)
	}
	return drop.From == entry.Gateway(v6) || drop.From == entry.Transport(v6)
}
