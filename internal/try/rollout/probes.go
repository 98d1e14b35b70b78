package rollout

import (
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"towtank/internal/try/finding"
	"towtank/sim/kube"
)

// checkProbes adds a finding for a container of the workload w that serves a Service's port without a readiness or
// startup probe. Its Pod can be ready before the container listens. There is no finding if another container probes
// that port, or if an annotation says that the Pod starts at once.
//
// This check reads the Pod template, because simulated traffic can miss the problem. All simulated containers of a Pod
// start equally fast, so the probe of any container hides it.
func (r *runner) checkProbes(w *workload, template *corev1.PodTemplateSpec) {
	if d, err := time.ParseDuration(template.Annotations[kube.StartAfterAnnotation]); err == nil && d == 0 {
		return
	}
	pod := &corev1.Pod{Spec: template.Spec}
	containers := kube.StopsOf(pod)
	for _, svc := range w.services {
		if !svc.hasClusterIP() {
			continue
		}
		for _, port := range targetsOf(svc, pod) {
			serving := containers[:len(pod.Spec.Containers)]
			if owner, known := kube.ContainerOf(containers, port); known {
				serving = []kube.Stop{owner}
			}
			i := slices.IndexFunc(serving, func(s kube.Stop) bool {
				return s.Container.ReadinessProbe == nil && s.Container.StartupProbe == nil
			})
			probesThisPort := func(s kube.Stop) bool { return probesPort(s.Container, port) }
			if i >= 0 && !slices.ContainsFunc(containers, probesThisPort) {
				r.addFinding(Finding{
					Service: svc.key(), Kind: LosesConnections, During: Restart, Object: w.id(),
					Field: w.field(serving[i].Field + ".readinessProbe"),
					Reason: "container " + serving[i].Container.Name + " can count as ready before it listens. " +
						"Add a readiness probe",
				})
			}
		}
	}
}

// minStopDelay is the shortest time for which a deleted Pod should keep serving, so that the nodes of a real cluster
// can stop sending connections to it.
const minStopDelay = 5 * time.Second

// warnOfShortStops warns about each container of the workload w that stops too soon after its Pod is deleted: with some
// delay, but with less than minStopDelay. Simulated nodes may stop sending connections to the Pod within that time, but
// real nodes may not. template is the Pod template of w.
func (r *runner) warnOfShortStops(w *workload, template *corev1.PodTemplateSpec) {
	for _, s := range kube.StopsOf(&corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}) {
		if s.After > 0 && s.After < minStopDelay {
			text := fmt.Sprintf("%s: container %s stops %s after its Pod is deleted. A real cluster can need %s "+
				"to stop using the Pod.", r.inputName(w), s.Container.Name, s.After, minStopDelay)
			r.warnings = append(r.warnings,
				finding.Finding{Check: finding.ShortStop, Object: r.inputName(w), Key: s.Container.Name, Text: text})
		}
	}
}

// targetsOf returns the ports of a Pod that a Service targets, by number or by name.
func targetsOf(svc *service, pod *corev1.Pod) []kube.PodPort {
	ports := kube.TargetPorts(&svc.Spec)
	for _, p := range kube.ServedPorts(pod) {
		if p.Name != "" && slices.ContainsFunc(svc.Spec.Ports, func(sp corev1.ServicePort) bool {
			return sp.TargetPort == intstr.FromString(p.Name) && sp.Protocol == p.Protocol
		}) {
			ports = append(ports, kube.PodPort{Port: p.Port, Protocol: p.Protocol})
		}
	}
	return ports
}

// probesPort reports whether the readiness or startup probe of the container c uses the given port.
func probesPort(c *corev1.Container, port kube.PodPort) bool {
	only := corev1.Container{ReadinessProbe: c.ReadinessProbe, StartupProbe: c.StartupProbe}
	return slices.Contains(kube.ContainerPorts(&only), port)
}
