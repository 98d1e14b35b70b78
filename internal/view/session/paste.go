package session

import (
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
)

// Pasted is a scenario that FromManifests generated from Kubernetes manifests.
type Pasted struct {
	Text string
	// Left describes the parts of the manifests that the scenario omits, and the consequences.
	Left []string

	plan *plan.Plan
}

// FromManifests generates a scenario from Kubernetes manifests, which may be the output of `kubectl get -o yaml`. Nodes
// and Pods in the manifests keep their addresses and readiness. The simulated cluster creates the EndpointSlices
// itself. It also creates the Pods of a Deployment, if the manifests do not contain them.
func FromManifests(files ...lang.Manifest) (*Pasted, error) {
	p, err := plan.New("", files...)
	if err != nil {
		return nil, err
	}
	return &Pasted{Text: string(p.File.Format()), Left: p.Omitted, plan: p}, nil
}
