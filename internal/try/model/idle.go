package model

import (
	"fmt"
	"slices"
)

// IdlePods returns one Pod to add to the simulation for each workload that has no Pods, such as a Deployment with zero
// replicas or a CronJob between runs. It considers only the namespaces that are being tested. Policies apply to such a
// workload as soon as it starts a Pod, so its connections must be tested too.
func (c *Cluster) IdlePods() (out []*AssumedPod) {
	running := map[string]bool{}
	named := map[string]bool{}
	for _, p := range c.EveryPod {
		running[p.Of.ID] = true
		running[p.Object()] = true
		named[p.Of.Name] = true
	}
	for _, t := range c.Plan.Templates(running) {
		name := t.Namespace + "/" + t.Name
		isAssumed := slices.ContainsFunc(c.ByNamespace[t.Namespace], func(p *Pod) bool {
			return p.Of.Assumed != nil && p.Of.Name == name
		})
		if c.TestsNamespace(t.Namespace) && !isAssumed {
			out = append(out, &AssumedPod{Namespace: t.Namespace, Name: fmt.Sprint("idle-assumed-", len(out)),
				Labels: t.Pod.Labels, Title: t.ID(), StandsFor: newWorkload(t.ID(), nil, named).Name, Server: true,
				idleWorkload: t})
		}
	}
	return out
}

// IsIdle reports whether the workload has no Pods according to the input manifests, like a Deployment with zero
// replicas, so that the simulation has added a Pod for it. w may be nil.
func (w *Workload) IsIdle() bool {
	return w != nil && w.Assumed != nil && w.Assumed.idleWorkload != nil
}
