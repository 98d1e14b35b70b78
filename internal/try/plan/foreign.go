package plan

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// This file determines which Pods the policies of other network plugins may apply to. Its matchers are conservative: a
// part of a selector that is not understood matches everything.

// selectorSubject holds the attributes of a Pod that selectors can match.
type selectorSubject struct {
	namespace                  string
	namespaceLabels, podLabels map[string]string
}

type matcher func(selectorSubject) bool

func matchAll(selectorSubject) bool { return true }

func allOf(list []matcher) matcher {
	return func(s selectorSubject) bool { return !slices.ContainsFunc(list, func(m matcher) bool { return !m(s) }) }
}

func anyOf(list []matcher) matcher {
	return func(s selectorSubject) bool { return slices.ContainsFunc(list, func(m matcher) bool { return m(s) }) }
}

// labelReader reads one label of a Pod or of its namespace. A nil labelReader means that the label's value is unknown.
type labelReader func(selectorSubject) (value string, has bool)

func podLabel(key string) labelReader {
	// Controllers set these. Their values differ in a real cluster, and some plugins hide them from policies.
	if slices.Contains(controllerLabels, key) {
		return nil
	}
	return func(s selectorSubject) (string, bool) {
		value, has := s.podLabels[key]
		return value, has
	}
}

var controllerLabels = slices.Concat(perPodLabels, []string{
	"pod-template-hash", "rollouts-pod-template-hash", "controller-revision-hash", "pod-template-generation",
	"controller-uid", "batch.kubernetes.io/controller-uid", "job-name", "batch.kubernetes.io/job-name",
})

// perPodLabels are the label keys whose values differ between the Pods of one workload.
var perPodLabels = []string{
	"statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index", "batch.kubernetes.io/job-completion-index",
}

func namespaceLabel(key string) labelReader {
	if key == "kubernetes.io/metadata.name" {
		return namespaceName
	}
	return func(s selectorSubject) (string, bool) {
		value, has := s.namespaceLabels[key]
		return value, has
	}
}

func namespaceName(s selectorSubject) (string, bool) { return s.namespace, true }

// requirement returns a matcher for one entry of a label selector's matchExpressions, which has the given operator and
// values. The function readLabel looks up the label that the entry's key names. If readLabel is nil, the label's value
// is unknown, and the matcher matches every Pod.
func requirement(readLabel labelReader, operator string, values []string) matcher {
	if readLabel == nil {
		return matchAll
	}
	return func(s selectorSubject) bool {
		value, has := readLabel(s)
		switch operator {
		case "In":
			return has && slices.Contains(values, value)
		case "NotIn":
			return !has || !slices.Contains(values, value)
		case "Exists":
			return has
		case "DoesNotExist":
			return !has
		}
		return true
	}
}

// labelSelector returns the matcher for a Kubernetes label selector. readerForKey supplies the labelReader for each
// label key in the selector. A nil selector matches everything.
func labelSelector(selector untyped.Fields, readerForKey func(key string) labelReader) matcher {
	var all []matcher
	for key, value := range selector.Map("matchLabels") {
		if text, ok := value.(string); ok {
			all = append(all, requirement(readerForKey(key), "In", []string{text}))
		}
	}
	for _, e := range selector.Maps("matchExpressions") {
		if values := e.Texts("values"); len(values) == len(e.List("values")) {
			all = append(all, requirement(readerForKey(e.Text("key")), e.Text("operator"), values))
		}
	}
	return allOf(all)
}

const (
	ciliumAPI = "cilium.io"

	antreaAPI = "crd.antrea.io"
)

// clusterScopedPolicies lists the cluster-scoped policy kinds that the simulated API server does not know. Each entry
// is the kind, a space and the API group.
var clusterScopedPolicies = []string{
	"CiliumClusterwideNetworkPolicy " + ciliumAPI, "GlobalNetworkPolicy " + untyped.CalicoAPI,
	"GlobalNetworkPolicy " + untyped.CalicoCRDAPI, "ClusterNetworkPolicy " + antreaAPI,
	untyped.KindAdmin + " " + untyped.PolicyAPI, untyped.KindBaseline + " " + untyped.PolicyAPI,
}

// recordForeignPolicy adds the object o to p.Foreign if it is a network policy. It is called for objects that are left
// out of the simulated cluster, such as Cilium's policies. Calico's staged policies are ignored, because they are never
// enforced.
func (p *Plan) recordForeignPolicy(o *untyped.Object) {
	if !strings.HasSuffix(o.Kind, "NetworkPolicy") || untyped.IsStaged(o) {
		return
	}
	f := Foreign{ID: o.ID(), Ingress: true, Egress: true}
	if kube.Kind(o.Kind).APIVersion() != "" || p.Objects[f.ID] != nil {
		f.ID = o.Kind + "." + o.Group() + " " + o.Key() // kubectl also disambiguates kinds as KIND.GROUP
	}
	selects := matcher(matchAll)
	namespace := o.Namespace
	switch o.Kind + " " + o.Group() {
	case "CiliumNetworkPolicy " + ciliumAPI, "CiliumClusterwideNetworkPolicy " + ciliumAPI:
		selects, f.Ingress, f.Egress = ciliumScope(o)
	case "NetworkPolicy " + untyped.CalicoAPI, "NetworkPolicy " + untyped.CalicoCRDAPI,
		"GlobalNetworkPolicy " + untyped.CalicoAPI,
		"GlobalNetworkPolicy " + untyped.CalicoCRDAPI:
		selects, f.Ingress, f.Egress = calicoScope(o, p.hasHostEndpoints)
	case "NetworkPolicy " + antreaAPI, "ClusterNetworkPolicy " + antreaAPI:
		selects, f.Ingress, f.Egress = antreaScope(o)
	default:
		namespace = "" // its scope is not known
	}
	if !f.Ingress && !f.Egress {
		f.Ingress, f.Egress = true, true // the policy has an unknown form, so assume both directions
	}
	f.MaySelect = func(in string, namespaceLabels, podLabels map[string]string) bool {
		return (namespace == "" || in == namespace) && selects(selectorSubject{in, namespaceLabels, podLabels})
	}
	p.Foreign = append(p.Foreign, f)
	p.customObjects[f.ID] = o
	p.Objects[f.ID] = untyped.Fields{"spec": o.Fields["spec"]}
	if specs := o.Fields["specs"]; specs != nil {
		p.Objects[f.ID]["specs"] = specs
	}
}

func ciliumScope(o *untyped.Object) (selects matcher, ingress, egress bool) {
	find := func(key string) labelReader {
		key = strings.TrimPrefix(strings.TrimPrefix(key, "k8s:"), "any:")
		if name, ok := strings.CutPrefix(key, "io.cilium.k8s.namespace.labels."); ok {
			return namespaceLabel(name)
		}
		switch {
		case key == "io.kubernetes.pod.namespace" && o.Namespace == "":
			return namespaceName
		case strings.Contains(key, ":"), strings.HasPrefix(key, "io.cilium."), strings.HasPrefix(key, "io.kubernetes."),
			strings.HasPrefix(key, "k8s."), strings.HasPrefix(key, "any."):
			return nil
		}
		return podLabel(key)
	}
	rules := o.Maps("specs")
	if spec := o.Map("spec"); spec != nil || len(rules) == 0 {
		rules = append(rules, spec)
	}
	var selectors []matcher
	for _, rule := range rules {
		has := func(direction string) bool {
			return rule[direction] != nil || rule[direction+"Deny"] != nil ||
				rule.Map("enableDefaultDeny")[direction] == true
		}
		ingress, egress = ingress || has("ingress"), egress || has("egress")
		if rule["nodeSelector"] != nil {
			// A node's firewall can drop the packets of any Pod, in either direction.
			return matchAll, true, true
		}
		selectors = append(selectors, labelSelector(rule.Map("endpointSelector"), find))
	}
	return anyOf(selectors), ingress, egress
}

// calicoScope returns a matcher for the Pods that the Calico policy o may select, and the directions that the policy
// may affect. hasHostEndpoints is true if the input has a Calico HostEndpoint, so that policies may also apply to
// nodes.
func calicoScope(o *untyped.Object, hasHostEndpoints bool) (selects matcher, ingress, egress bool) {
	spec := o.Map("spec")
	maySelectNodes := hasHostEndpoints && spec.Text("namespaceSelector") == ""
	if o.Namespace == "" && (spec["applyOnForward"] == true || maySelectNodes) {
		return matchAll, true, true
	}
	types := spec.Texts("types")
	ingress, egress = slices.Contains(types, "Ingress"), slices.Contains(types, "Egress")
	if len(types) == 0 && o.Group() == untyped.CalicoAPI { // only Calico's API server fills in the types
		egress = len(spec.List("egress")) > 0
		ingress = len(spec.List("ingress")) > 0 || !egress
	}
	may := policy.CalicoMaySelect(policy.Origin{UnknownLabels: controllerLabels}, spec.Text("selector"),
		spec.Text("namespaceSelector"))
	return func(s selectorSubject) bool {
		named := labels.Merge(s.namespaceLabels, labels.Set{corev1.LabelMetadataName: s.namespace})
		return may(&policy.Pod{Namespace: s.namespace, NamespaceLabels: named, Labels: s.podLabels})
	}, ingress, egress
}

func antreaScope(o *untyped.Object) (selects matcher, ingress, egress bool) {
	in := o.Maps("spec", "ingress")
	out := o.Maps("spec", "egress")
	targets := o.Maps("spec", "appliedTo")
	for _, rule := range slices.Concat(in, out) {
		targets = append(targets, rule.Maps("appliedTo")...)
	}
	ofNamespace := func(key string) labelReader {
		if key == "antrea.io/metadata.name" {
			return namespaceName
		}
		return namespaceLabel(key)
	}
	var selectors []matcher
	for _, target := range targets {
		if target["nodeSelector"] != nil {
			return matchAll, true, true // as for Cilium
		}
		// A group, a Service or a ServiceAccount has neither selector, and so matches everything.
		selectors = append(selectors, allOf([]matcher{
			labelSelector(target.Map("podSelector"), podLabel),
			labelSelector(target.Map("namespaceSelector"), ofNamespace),
		}))
	}
	if len(selectors) == 0 {
		selectors = []matcher{matchAll}
	}
	return anyOf(selectors), len(in) > 0, len(out) > 0
}
