package checks

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

var headlessPort = &Check{
	ID:     "headless-port-undeclared",
	Level:  finding.Warning,
	Doc:    "A headless Service has a port that none of its Pods declares.",
	Remedy: "Correct the targetPort, or declare the port in the container.",
	Run: func(p *Pass) {
		for _, name := range lists.SortedKeys(p.ServiceAt) {
			svc := p.ServiceAt[name]
			if svc.Spec.ClusterIP != corev1.ClusterIPNone || len(svc.Spec.Selector) == 0 || len(svc.Lines) == 0 {
				continue
			}
			for i, port := range svc.Spec.Ports {
				isTarget := func(has kube.PodPort) bool {
					sameNumber := int32(has.Port) == port.TargetPort.IntVal
					sameName := has.Name != "" && has.Name == port.TargetPort.StrVal
					return has.Protocol == port.Protocol && (sameNumber || sameName)
				}
				declares := func(b facts.Backend) bool {
					return slices.ContainsFunc(b.Of.Pods, func(pod *model.Pod) bool {
						return slices.ContainsFunc(pod.Ports, isTarget)
					})
				}
				if backends := svc.Lines[0].Backends; len(backends) > 0 && !slices.ContainsFunc(backends, declares) {
					field := fmt.Sprintf("spec.ports[%d]", i)
					p.Report(svc.ID, field, port.TargetPort.String(),
						"%s: %s leads to port %s/%s, which none of its Pods "+
							"declares", svc.ID, field, &port.TargetPort, port.Protocol)
				}
			}
		}
	},
}
