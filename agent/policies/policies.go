// Package policies says of each NetworkPolicy that it is not enforced. It renders nothing.
package policies

import (
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/tables"
)

// Policies is the concern.
type Policies struct {
	*base
	env *tables.Env
	// due are those that were not told of yet: who speaks for them is known when the members are.
	due   map[string]bool
	timer boundary.Timer
}

type base = concern.Concern

// New returns the concern.
func New(env *tables.Env) *Policies {
	p := &Policies{env: env, due: map[string]bool{}}
	p.base = concern.New(env, concern.Hooks{Event: p.event})
	return p
}

// event has one agent tell of each new NetworkPolicy.
func (p *Policies) event(ev any, old runtime.Object) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		if e.Kind != boundary.KindNetworkPolicy {
			return
		}
		switch {
		case e.Object == nil:
			delete(p.due, e.Key)
			return
		case old != nil:
			return
		}
		p.due[e.Key] = true
	case boundary.MembersEvent:
	default:
		return
	}
	// Who is no member yet cannot know who speaks.
	if len(p.due) == 0 || !p.env.MembersKnown || !slices.Contains(p.env.Alive, p.env.Cfg.NodeName) {
		return
	}
	if p.timer != nil {
		p.timer.Stop()
	}
	p.timer = p.env.Clock.AfterFunc(calm, boundary.Work, func() {
		for _, key := range slices.Sorted(maps.Keys(p.due)) {
			p.tell(key)
		}
		clear(p.due)
	})
}

// calm is how long the members have to be the same before one of them speaks: those that start together find each other
// first.
const calm = 3 * time.Second

func (p *Policies) tell(key string) {
	if p.env.Spokesman(key) != p.env.Cfg.NodeName {
		return
	}
	ns, name, _ := strings.Cut(key, "/")
	p.env.Log.Info("A NetworkPolicy is not enforced", "networkPolicy", key)
	p.env.Cluster.Record(boundary.Ref{Kind: boundary.KindNetworkPolicy, Namespace: ns, Name: name}, "Warning",
		"NotEnforced",
		"this network plugin does not enforce NetworkPolicies: every Pod can be reached as if there were none")
}
