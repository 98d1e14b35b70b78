package plan

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"towtank/internal/try/plan/untyped"
	"towtank/lib/spelling"
	"towtank/sim/kube"
)

// findUnknownEndpoints records the Services that may have endpoints in the real cluster which the input does not show.
// It also finds the custom resources whose Pods an operator creates.
func (p *Plan) findUnknownEndpoints() {
	pods := false
	endpoints := false
	for _, o := range p.all {
		pods = pods || o.Is(kube.KindPod) || o.Template() != nil
		endpoints = endpoints || o.Is(kube.KindEndpoints, kube.KindEndpointSlice)
		if o.Template() == nil && kube.Kind(o.Kind).APIVersion() == "" &&
			o.Number("spec", "replicas")+o.Number("spec", "instances") > 0 {
			p.operatorResources = append(p.operatorResources, o)
		}
	}
	p.findOperatorSelectors()
	for _, o := range p.kept {
		selector := o.Map("spec", "selector")
		switch selects := len(selector) > 0; {
		case !o.Is(kube.KindService):
		case !selects && o.Live && !endpoints:
			p.UnknownEndpoints[o.Key()] = "it has no selector, and the dump has no endpoints: " +
				"kubectl get endpointslices, too"
		case selects && o.Live && !pods:
			p.UnknownEndpoints[o.Key()] = "the dump has no Pods: kubectl get pods, too"
		case selects && !o.Live:
			if creator := p.possibleCreator(kube.KindPod, o.Namespace, selector); creator != "" && !p.nearlySelects(o) {
				p.UnknownEndpoints[o.Key()] = "its Pods may be those of " + creator
			}
		}
	}
}

// findOperatorSelectors records which Pod selectors of NetworkPolicies appear to select Pods that an operator creates.
func (p *Plan) findOperatorSelectors() {
	p.OperatorSelectors = map[string]bool{}
	for _, o := range p.kept {
		if !o.Is(kube.KindNetworkPolicy) {
			continue
		}
		note := func(field string, selector untyped.Fields) {
			describes := func(resource *untyped.Object) bool {
				for key, value := range selector {
					if !mentions(untyped.Fields{key: value}, resource) &&
						resource.Text("spec", "podMetadata", "labels", key) != selector.Text(key) {
						return false
					}
				}
				return resource.Namespace == o.Namespace && mentions(selector, resource)
			}
			p.OperatorSelectors[o.ID()+" "+field] = slices.ContainsFunc(p.operatorResources, describes)
		}
		note("spec.podSelector", o.Map("spec", "podSelector", "matchLabels"))
		for _, names := range [][2]string{{"ingress", "from"}, {"egress", "to"}} {
			for i, rule := range o.Maps("spec", names[0]) {
				for k, peer := range rule.Maps(names[1]) {
					if peer["namespaceSelector"] == nil {
						field := fmt.Sprintf("spec.%s[%d].%s[%d]", names[0], i, names[1], k)
						note(field, peer.Map("podSelector", "matchLabels"))
					}
				}
			}
		}
	}
}

// possibleCreator returns a description of what may create an object that the input lacks, or "" if it finds nothing.
// The creator may be an operator, Kubernetes itself, or manifests that were not rendered, such as a Helm chart. The
// arguments give the missing object's kind, its namespace, and a selector that matches its labels.
func (p *Plan) possibleCreator(kind kube.Kind, namespace string, selector untyped.Fields) string {
	for _, o := range p.operatorResources {
		// The Prometheus operator creates one Service for each of its kinds, with a label such as operated-prometheus.
		if kind == kube.KindService && o.Group() == monitoringAPI &&
			!strings.Contains(fmt.Sprint(selector), "operate") {
			continue
		}
		if o.Namespace == namespace && mentions(selector, o) {
			return o.ID() + ", which an operator starts"
		}
	}
	if namespace == "kube-system" && selectsSystemComponent(selector) {
		return "Kubernetes itself"
	}
	var values []string
	for key := range selector {
		values = append(values, selector.Text(key))
	}
	return p.UnreadIn(namespace, values...)
}

// UnreadIn returns a description of manifests that are missing from the input and may create an object in the given
// namespace, or "" if there are none. An example is the chart of a HelmRelease that was not rendered. The optional
// argument "names" has the object's name or label values. If it is given, a chart is ignored if it is unlikely to
// generate any of these strings.
func (p *Plan) UnreadIn(namespace string, names ...string) string {
	for _, o := range p.unreadReferences {
		target := cmp.Or(o.Text("spec", "targetNamespace"), o.Text("spec", "destination", "namespace"))
		if o.Kind == "HelmRelease" {
			target = cmp.Or(target, o.Namespace)
		}
		if (target == "" || target == namespace) && (names == nil || mayGenerateName(o, names)) {
			return o.ID() + ", which was not rendered"
		}
	}
	if slices.Contains(p.Real.Incomplete, "") || slices.Contains(p.Real.Incomplete, namespace) {
		return "a part of the input that was not rendered"
	}
	return ""
}

// mayGenerateName reports whether a Helm chart may produce any string in the list "names" as an object name or a label
// value. The argument release is the Flux HelmRelease or Argo CD Application that installs the chart.
//
// Charts build names from the chart name, the release name and the Helm values. So the result is true if any of these
// shares a word with a string in the list. It is also true if the chart is unknown.
func mayGenerateName(release *untyped.Object, names []string) bool {
	spec := release.Map("spec")
	chart := cmp.Or(spec.Text("chart", "spec", "chart"), spec.Text("chartRef", "name"), spec.Text("source", "chart"))
	if chart == "" {
		return true
	}
	values := fmt.Sprint(spec["values"], spec.Map("source")["helm"])
	known := []string{release.Name, spec.Text("releaseName"), chart, values}
	words := func(texts []string) []string {
		isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
		return strings.FieldsFunc(strings.ToLower(strings.Join(texts, " ")), isSeparator)
	}
	known = words(known)
	return slices.ContainsFunc(words(names), func(word string) bool { return slices.Contains(known, word) })
}

var systemComponents = []string{"kube-apiserver", "apiserver", "kube-controller-manager", "kube-scheduler", "etcd",
	"kube-proxy", "kube-dns", "kubelet"}

// selectsSystemComponent reports whether selector names a component of Kubernetes, such as kube-proxy.
func selectsSystemComponent(selector untyped.Fields) bool {
	return slices.Contains(systemComponents, cmp.Or(selector.Text("component"), selector.Text("k8s-app")))
}

// mentions reports whether a label selector appears to refer to the object "resource". That is the case if a key or
// value in the selector contains, as a whole word, the object's name, its kind in lower case, or its API group.
func mentions(selector untyped.Fields, resource *untyped.Object) bool {
	for key := range selector {
		for _, word := range []string{resource.Name, strings.ToLower(resource.Kind), resource.Group()} {
			whole := regexp.MustCompile(`(^|[-./=])` + regexp.QuoteMeta(word) + `($|[-./=])`)
			if word != "" && whole.MatchString(key+"="+selector.Text(key)) {
				return true
			}
		}
	}
	return false
}

// nearlySelects reports whether the Service svc seems to be meant for Pods in the input. That is the case if a workload
// has the same name as the Service, or if the selector matches the labels of some Pod or Pod template with at most two
// typos in the values.
func (p *Plan) nearlySelects(svc *untyped.Object) bool {
	selector := svc.Map("spec", "selector")
	return slices.ContainsFunc(p.kept, func(o *untyped.Object) bool {
		if o.Template() != nil && o.Key() == svc.Key() {
			return true
		}
		typos := 0
		labels := o.Pod().Map("metadata", "labels")
		for key := range selector {
			if labels[key] == nil || o.Namespace != svc.Namespace {
				return false
			}
			typos += spelling.Distance(selector.Text(key), labels.Text(key))
		}
		return typos <= 2
	})
}
