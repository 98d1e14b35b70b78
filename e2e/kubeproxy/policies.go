package main

import (
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/connection"
	"towtank/scenarios/judge/invariant/dns"
	received "towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
)

// denialChecker verifies that network policies were right to drop a connection that kube-proxy serves. It uses the same
// checker as the policy invariant for Towtank's agent.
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

// checkDrop checks a connection that a network policy dropped. It returns a description of why the drop was wrong, or
// "" if the drop was correct.
func (d *denialChecker) checkDrop(dial *connection.Dial, o trials.Observation) string {
	way := new(policy.PathOf(o.Flow))
	way.Entry, way.KeepsClientIP = dial.View.Node, true
	if !dial.Answer.Local && masqueraded(d.world.Node(dial.View.Node), &o) {
		way = nil // the drop is then correct only if the policies deny the masqueraded address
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

// masqueraded reports whether kube-proxy had masqueraded a connection before a network policy denied it. The first
// argument is the node whose kube-proxy served the connection, and the observation o describes the denial.
//
// Only the cases in docs/reference/policies.md count. In particular, the result is false if the client, the serving
// kube-proxy and the denial are all on the same node.
func masqueraded(entry *sim.Node, o *trials.Observation) bool {
	drop := o.Result.Denied
	v6 := drop.From.Is6()
	if drop.Node == entry.Name() {
		return o.Flow.From.Node != entry && drop.From == entry.Gateway(v6)
	}
	return drop.From == entry.Gateway(v6) || drop.From == entry.Transport(v6)
}
