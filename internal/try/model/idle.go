package model

import (
	"fmt"
	"slices"
)

// IdlePods returns a Pod to assume for each workload of the input that has none, such as a Deployment with no replicas
// or a CronJob between two runs. Its policies apply as soon as it starts one, so expectations must cover it.
func (c *Cluster) IdlePods() (out []*Neighbour) {
	running := map[string]bool{}
	named := map[string]bool{}
	for _, p := range c.EveryPod {
		running[p.Of.ID], running[p.Object()], named[p.Of.Name] = true, true, true
	}
	for _, t := range c.Plan.Templates(running) {
		name := t.Namespace + "/" + t.Name
		isAssumed := slices.ContainsFunc(c.ByNamespace[t.Namespace], func(p *Pod) bool {
			return p.Of.Assumed != nil && p.Of.Name == name
		})
		if c.Tried(t.Namespace) && !isAssumed {
			out = append(out, &Neighbour{Namespace: t.Namespace, Name: fmt.Sprint("idle-assumed-", len(out)),
				Labels: t.Pod.Labels, Title: t.ID(), StandsFor: newWorkload(t.ID(), nil, named).Name, Server: true,
				idleWorkload: t})
		}
	}
	return out
}

// IsIdle reports whether a workload, which may be nil, is one of the input whose only Pod is assumed.
func (w *Workload) IsIdle() bool { return w != nil && w.Assumed != nil && w.Assumed.idleWorkload != nil }
