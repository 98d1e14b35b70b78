package policies

import (
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/policies/rule"
	"towtank/agent/state"
)

// warnings records warning Events for policies that are not enforced, or that use unsupported features.
type warnings struct {
	env *concern.Env
	// pendingWarnings has the warnings that are not recorded yet, by policy key. They wait until the members are known,
	// because the members determine which agent records each one.
	pendingWarnings map[string]*boundary.Event
	timer           boundary.Timer
}

// warning returns the warning Event for the policy o, or nil if the policy is nil or needs no warning. A
// ClusterNetworkPolicy gets a warning if it has unsupported parts. A NetworkPolicy gets one if the agent neither
// enforces nor audits policies.
func (p *warnings) warning(kind, key string, o runtime.Object) *boundary.Event {
	if cnp, is := o.(*policyv1beta1.ClusterNetworkPolicy); is {
		if faults := rule.FromClusterPolicy(cnp).Faults; len(faults) > 0 {
			return &boundary.Event{Ref: boundary.Ref{Kind: kind, Name: key}, Reason: "NotSupported",
				Message: strings.Join(faults, "; ")}
		}
	}
	if o == nil || kind != boundary.KindNetworkPolicy || p.env.Cfg.HasPolicies() {
		return nil
	}
	ns, name, _ := strings.Cut(key, "/")
	return &boundary.Event{Ref: boundary.Ref{Kind: kind, Namespace: ns, Name: name}, Reason: "NotEnforced",
		Message: "this network plugin does not enforce NetworkPolicies: every Pod can be reached as if there were none"}
}

// handleEvent queues a warning Event if the event ev creates or changes a policy, and the policy needs a different
// warning than its previous version old. The queued warnings are recorded after warningDelay. That delay restarts with
// each new warning, and with each boundary.MembersEvent. It does not start until this agent has joined the gossip.
func (p *warnings) handleEvent(ev any, old runtime.Object) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		if e.Kind != boundary.KindNetworkPolicy && e.Kind != boundary.KindClusterNetworkPolicy {
			return
		}
		now := p.warning(e.Kind, e.Key, e.Object)
		before := p.warning(e.Kind, e.Key, old)
		switch {
		case now == nil:
			delete(p.pendingWarnings, e.Key)
			return
		case before != nil && *before == *now:
			return
		}
		p.pendingWarnings[e.Key] = now
	case boundary.MembersEvent:
	default:
		return
	}
	// The reporter cannot be elected until this agent has joined the membership.
	members := p.env.Membership
	if len(p.pendingWarnings) == 0 || !members.Joined || !slices.Contains(members.Alive, p.env.Cfg.NodeName) {
		return
	}
	if p.timer != nil {
		p.timer.Stop()
	}
	p.timer = p.env.Clock.AfterFunc(warningDelay, boundary.Work, func() {
		for _, key := range slices.Sorted(maps.Keys(p.pendingWarnings)) {
			p.recordWarning(key)
		}
		clear(p.pendingWarnings)
	})
}

// warningDelay is how long the gossip members must be stable before warnings about policies are recorded. Agents that
// start together find each other in that time, and so elect the same agent to record each warning.
const warningDelay = 3 * time.Second

// recordWarning records the queued warning Event for the policy with the given key, if this node is elected to report
// on that policy.
func (p *warnings) recordWarning(key string) {
	if state.ElectReporter(key, p.env.Membership.Alive) != p.env.Cfg.NodeName {
		return
	}
	e := p.pendingWarnings[key]
	p.env.Log.Info(e.Message, "reason", e.Reason, "object", e.Ref)
	p.env.Cluster.Record(e.Ref, "Warning", e.Reason, e.Message)
}
