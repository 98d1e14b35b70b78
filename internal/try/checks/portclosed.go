package checks

import (
	"fmt"
	"slices"

	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

var portClosed = &Check{
	ID:     finding.PortClosed,
	Level:  finding.Warning,
	Doc:    "Policies admit no client on the port to which a Service leads.",
	Remedy: "Add a rule for the port and its protocol, or remove the port from the Service.",
	Run: func(p *Pass) {
		for _, name := range lists.SortedKeys(p.ServiceAt) {
			for _, sp := range p.ServiceAt[name].Ports {
				to := sp.Destinations()
				isOpen := func(d model.Destination) bool { return policiesClosing(d) == nil }
				if !p.TestsNamespace(sp.Namespace) || len(to) == 0 || slices.ContainsFunc(to, isOpen) {
					continue
				}
				by := policiesClosing(to[0])
				port := fmt.Sprint(sp.Port.Port, "/", sp.Port.Protocol)
				explains := func(f finding.Finding) bool {
					return f.Check == servicePortInPolicy.ID && slices.Contains(by, f.Object)
				}
				asDialled := to[0]
				asDialled.Port = uint16(sp.Port.Port)
				if isOpen(asDialled) && slices.ContainsFunc(p.findings, explains) {
					continue
				}
				p.Report(sp.ID, fmt.Sprintf("spec.ports[%d]", sp.Index), port, "no client can use port %s of %s: "+
					"its Pods are selected by %s, and no rule admits %d/%s",
					port, sp.ID, lists.Summarize(by), to[0].Port, to[0].Protocol)
			}
		}
	},
}

// policiesClosing returns the IDs of the ingress policies that close the destination d, a port of a Pod, to all
// clients. It returns nil if no policy isolates the Pod, or if any rule allows the port. It also returns nil if a
// policy that Towtank cannot evaluate (policy.Foreign) applies to the Pod.
func policiesClosing(d model.Destination) (ids []string) {
	admits := func(r *policy.Rule) bool {
		return r.Action == policy.Allow && r.HasPort(d.Port, d.Protocol, d.Pod.View)
	}
	for _, p := range d.Pod.Policies(policy.Ingress) {
		if p.Tier == policy.Foreign || slices.ContainsFunc(p.Rules[policy.Ingress], admits) {
			return nil
		}
		if p.Isolates(policy.Ingress) {
			ids = lists.Union(ids, p.ID)
		}
	}
	return ids
}
