package checks

import (
	"fmt"
	"slices"

	"towtank/internal/try/finding"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

var monitorFindsNothing = &Check{
	ID:     "monitor-finds-nothing",
	Level:  finding.Warning,
	Doc:    "A ServiceMonitor or a PodMonitor selects nothing, or names a port that its targets do not have.",
	Remedy: "Correct the selector or the name of the port. A ServiceMonitor selects the labels of Services.",
	Run: func(p *Pass) {
		for _, m := range p.monitors() {
			targets, ports := p.monitorTargets(m)
			if targets == nil && !m.MayFindMore {
				p.Report(m.ID, "spec.selector", "", "%s selects no %s of the input with %s", m.ID, m.Kind, m.Selector)
			}
			// Charts list optional ports, so a monitor is wrong only if it finds none of them.
			if targets != nil && m.Ports != nil && len(ports) == 0 {
				p.Report(m.ID, "spec", "port", "%s names the port %s, and %s has no port of that name", m.ID,
					lists.Summarize(m.Ports), lists.Summarize(targets))
			}
		}
	},
}

var monitorBlocked = &Check{
	ID:     "monitor-blocked",
	Level:  finding.Warning,
	Doc:    "Policies keep Prometheus from a port that a ServiceMonitor or a PodMonitor names.",
	Remedy: "Admit the Pods of Prometheus on the port.",
	Run: func(p *Pass) {
		scrapers := slices.DeleteFunc(slices.Clone(p.Senders), func(pod *model.Pod) bool {
			return pod.View == nil || pod.Of.Assumed != nil || pod.Labels["app.kubernetes.io/name"] != "prometheus"
		})
		sets := judge.New(p.Zones)
		for _, m := range p.monitors() {
			_, ports := p.monitorTargets(m)
			for _, d := range slices.Concat(ports...) {
				mayScrape := func(from *model.Pod) bool {
					decision := sets.Decide(sets.LinkOf(from, d), p.Real)
					return decision.Blocked == nil || decision.Doubt != nil
				}
				isBlocked := len(scrapers) > 0 && !slices.ContainsFunc(scrapers, mayScrape)
				if policiesClosing(d) != nil {
					isBlocked = m.Kind == kube.KindPod // portClosed reports a Service
				}
				if isBlocked && d.Pod != nil {
					p.Report(m.ID, "", fmt.Sprint(d.Pod.Of.ID, d.Port), "%s: policies keep Prometheus from port %d "+
						"of %s", m.ID, d.Port, d.Pod.Of.ID)
				}
			}
		}
	},
}

// monitors returns the ServiceMonitors and PodMonitors in the tested namespaces.
func (p *Pass) monitors() []plan.Monitor {
	if p.Plan == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.Plan.Monitors), func(m plan.Monitor) bool {
		return !p.TestsNamespace(m.Namespace)
	})
}

// monitorTargets finds what the Prometheus ServiceMonitor or PodMonitor m scrapes. The result "targets" has the IDs of
// the selected Services or workloads. The result "ports" has one list of endpoints for each Service port or Pod port
// that m names.
func (p *Pass) monitorTargets(m plan.Monitor) (targets []string, ports [][]model.Destination) {
	for _, name := range lists.SortedKeys(p.ServiceAt) {
		if svc := p.ServiceAt[name]; m.Selects(kube.KindService, svc.Namespace, svc.Labels) {
			targets = append(targets, svc.ID)
			for _, sp := range svc.Ports {
				if slices.Contains(m.Ports, sp.Port.Name) {
					ports = append(ports, sp.Destinations())
				}
			}
		}
	}
	for _, pod := range p.EveryPod {
		if pod.Of.Assumed == nil && len(pod.Addresses) > 0 && m.Selects(kube.KindPod, pod.Namespace, pod.Labels) {
			targets = lists.Union(targets, pod.Of.ID)
			for _, port := range pod.Ports {
				if slices.Contains(m.Ports, port.Name) {
					at := pod.At(pod.Addresses[0], policy.Port(port.Port, port.Protocol))
					ports = append(ports, []model.Destination{at})
				}
			}
		}
	}
	return targets, ports
}
