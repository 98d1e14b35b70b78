package agent

import (
	"towtank/agent/concern"
	"towtank/agent/egress"
	"towtank/agent/nodes"
	"towtank/agent/pods"
	"towtank/agent/policies"
	"towtank/agent/services"
)

// newConcerns creates the parts of the agent that handle nodes, Pods, Services, Egress and policies. They are returned
// in the order in which they receive events.
func newConcerns(env *concern.Env) []*concern.Concern {
	return []*concern.Concern{
		nodes.New(env), pods.New(env).Concern, services.New(env).Concern, egress.New(env).Concern, policies.New(env),
	}
}
