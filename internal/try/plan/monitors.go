package plan

import (
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/sim/kube"
)

const monitoringAPI = "monitoring.coreos.com"

// Monitor is a ServiceMonitor or a PodMonitor of the Prometheus operator.
type Monitor struct {
	ID, Namespace string
	// Kind is the kind of the monitor's targets: Service or Pod.
	Kind     kube.Kind
	Selector labels.Selector
	// Ports are the names of the scraped ports. It is nil if an endpoint chooses its port in another way.
	Ports []string
	// MayFindMore is set if the monitor probably has targets that are not in the input.
	MayFindMore bool
	// namespaces are the namespaces in which the monitor looks for targets. nil means all.
	namespaces []string
}

// Selects reports whether the monitor targets an object with the given kind and namespace. The set "has" contains the
// object's labels.
func (m Monitor) Selects(kind kube.Kind, namespace string, has labels.Set) bool {
	return kind == m.Kind && m.looksIn(namespace) && m.Selector.Matches(has)
}

func (m Monitor) looksIn(namespace string) bool {
	return m.namespaces == nil || slices.Contains(m.namespaces, namespace)
}

func (p *Plan) findMonitors() {
	for _, o := range slices.Concat(p.ofKind("ServiceMonitor", monitoringAPI), p.ofKind("PodMonitor", monitoringAPI)) {
		spec := o.Map("spec")
		selector, err := metav1.LabelSelectorAsSelector(untyped.DecodeAs[metav1.LabelSelector](spec.Map("selector")))
		if err != nil {
			p.warn(finding.InputNotRead, o, "spec.selector", "%s: spec.selector: %v", o.ID(), err)
			continue
		}
		m := Monitor{ID: o.ID(), Namespace: o.Namespace, Kind: kube.Kind(strings.TrimSuffix(o.Kind, "Monitor")),
			Selector: selector, namespaces: spec.Texts("namespaceSelector", "matchNames")}
		if spec.Map("namespaceSelector")["any"] == true {
			m.namespaces = nil
		} else if m.namespaces == nil {
			m.namespaces = []string{o.Namespace}
		}
		for _, endpoint := range slices.Concat(spec.Maps("endpoints"), spec.Maps("podMetricsEndpoints")) {
			m.Ports = append(m.Ports, endpoint.Text("port"))
		}
		if slices.Contains(m.Ports, "") {
			m.Ports = nil
		}
		matchLabels := spec.Map("selector", "matchLabels")
		// Another namespace counts only if the input has workloads in it.
		isElsewhere := m.namespaces == nil || slices.ContainsFunc(m.namespaces, func(namespace string) bool {
			runsThere := func(w *untyped.Object) bool { return w.Namespace == namespace && w.Pod() != nil }
			return (namespace != o.Namespace && !slices.ContainsFunc(p.kept, runsThere)) ||
				p.possibleCreator(m.Kind, namespace, matchLabels) != ""
		})
		isSelected := func(w *Workload) bool { return m.Selects(kube.KindPod, w.Namespace, w.Pod.Labels) }
		m.MayFindMore = isElsewhere || selectsSystemComponent(matchLabels) ||
			(m.Kind == kube.KindPod && slices.ContainsFunc(p.Templates(nil), isSelected))
		p.Monitors = append(p.Monitors, m)
	}
}
