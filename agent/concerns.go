package agent

import (
	"towtank/agent/addresses"
	"towtank/agent/concern"
	"towtank/agent/egress"
	"towtank/agent/nodes"
	"towtank/agent/pods"
	"towtank/agent/policies"
	"towtank/agent/services"
)

// newConcerns creates the parts of the agent that handle nodes, Pods, Services, addresses, Egress and policies.
// They are returned in the order in which they receive events.
func newConcerns(env *concern.Env) []*concern.Concern {
	concerns := []*concern.Concern{nodes.New(env), pods.New(env).Concern, services.New(env).Concern}
	held := addresses.New(env)
	return append(concerns, held.Concern, egress.New(env, held), policies.New(env))
}
