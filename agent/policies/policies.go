// Package policies is the concern of NetworkPolicies and ClusterNetworkPolicies. It tells by Events what of them has no
// effect; agent/internal/policy has the rest.
package policies

import (
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/policy"
	"towtank/agent/internal/rule"
	"towtank/agent/tables"
	"towtank/datapath"
)

// Policies is the concern.
type Policies struct {
	*base
	env *tables.Env
	// pendingWarnings are those that were not told of yet: who speaks for them is known when the members are.
	pendingWarnings map[string]*boundary.Event
	timer           boundary.Timer
}

type base = concern.Concern

// New returns the concern.
func New(env *tables.Env) *Policies {
	p := &Policies{env: env, pendingWarnings: map[string]*boundary.Event{}}
	p.base = concern.New(env, concern.Hooks{Restore: p.restore, Event: p.handleEvent})
	if env.Cfg.HasPolicies() {
		policy.Bind(p.base, env)
	}
	return p
}

func (p *Policies) restore(dump []datapath.Object) {
	if p.env.Cfg.HasPolicies() {
		policy.Restore(p.env, dump)
	}
}

// warning returns what is to be said of a policy, nil if nothing is or the object is none.
func (p *Policies) warning(kind, key string, o runtime.Object) *boundary.Event {
	if cnp, is := o.(*policyv1beta1.ClusterNetworkPolicy); is {
		if faults := rule.Cluster(cnp).Faults; len(faults) > 0 {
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

// handleEvent has one agent tell of each warning that is new.
func (p *Policies) handleEvent(ev any, old runtime.Object) {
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
	// Who is no member yet cannot know who speaks.
	if len(p.pendingWarnings) == 0 || !p.env.MembersKnown || !slices.Contains(p.env.Alive, p.env.Cfg.NodeName) {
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

// warningDelay is how long the members have to be the same before one of them speaks: those that start together find each other
// first.
const warningDelay = 3 * time.Second

func (p *Policies) recordWarning(key string) {
	if p.env.Spokesman(key) != p.env.Cfg.NodeName {
		return
	}
	e := p.pendingWarnings[key]
	p.env.Log.Info(e.Message, "reason", e.Reason, "object", e.Ref)
	p.env.Cluster.Record(e.Ref, "Warning", e.Reason, e.Message)
}
