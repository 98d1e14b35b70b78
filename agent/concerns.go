package agent

import (
	"towtank/agent/egress"
	"towtank/agent/nodes"
	"towtank/agent/pods"
	"towtank/agent/policies"
	"towtank/agent/services"
	"towtank/agent/tables"
)

// newConcerns creates the parts of the agent that handle nodes, Pods, Services, Egress and policies. They are returned
// in the order in which they receive events.
func newConcerns(env *tables.Env) []tables.Concern {
	return []tables.Concern{nodes.New(env), pods.New(env), services.New(env), egress.New(env), policies.New(env)}
}
