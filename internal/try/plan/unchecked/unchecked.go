// Package unchecked finds the parts of the input that may affect the network, but that towtank try does not evaluate.
// Start with Input.Find, and with Changes, which reports the parts that differ between two versions.
package unchecked

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// Each field of the input is evaluated, or cannot affect the network, or is unchecked. This file determines which
// fields are unchecked, and notchecked.go compares them between two versions. A kind that is not listed here is
// unchecked as a whole, and so is each unlisted field of a custom resource.

// Part is a part of the input that may affect the network, but that towtank try does not evaluate. It may be a
// file, or some fields of an object. When two versions of the input are compared, a change to such a part is reported.
type Part struct {
	// Key identifies the part, and is the same in two versions of the input.
	Key string
	// Check, Object, File and Line are copied into the finding if the part changes. Why names the part, and explains
	// why it is unchecked.
	Check, Object, File string
	Line                int
	Why                 string
	// Content is the decoded JSON value that is compared. A string in it may be the text of a whole file.
	Content any

	// isRedundant is set for a hidden duplicate of an object that equals the tested copy.
	isRedundant bool
	// OnlyEdits is set if only edits need a finding, because the tested connections already show when the object is
	// added or removed.
	OnlyEdits bool
	// appliedDirs are the repository directories that a followed Flux or Argo CD reference applies.
	appliedDirs []string
	Live        bool
	// whole is the complete object. It is set if other objects determine which of its fields are unchecked.
	whole untyped.Fields
	// IsHarmless, if set, reports whether a change between two values of Content needs no review. Content then has the
	// type Fields.
	IsHarmless func(before, after untyped.Fields) bool
}

func setOf(words string) map[string]bool {
	out := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		out[word] = true
	}
	return out
}

// The API groups and kinds that cannot affect the network. Most built-in kinds cannot either, but are not listed; see
// isInert. Secrets and Flux sources, such as a GitRepository, are compared as parts of the Flux objects that use them.
var (
	inertGroups = setOf(`cert-manager.io external-secrets.io bitnami.com keda.sh autoscaling.k8s.io storage.k8s.io
		snapshot.storage.k8s.io flowcontrol.apiserver.k8s.io velero.io volsync.backube grafana.integreatly.org
		source.toolkit.fluxcd.io image.toolkit.fluxcd.io notification.toolkit.fluxcd.io kustomize.config.k8s.io`)
	inertKinds = setOf(`AppProject AnalysisTemplate PrometheusRule AlertmanagerConfig ServiceMonitor PodMonitor
		ReferenceGrant ScheduledBackup SecretProviderClass`)
)

// These sets name the fields of Pods, Services, and Cilium and Calico rules that may affect the network but are not
// evaluated. All other fields of those objects are either evaluated or have no effect. The last set, ruleLists, instead
// names the fields of a Cilium or Calico policy that hold its rules.
var (
	uncheckedPodFields     = setOf("dnsPolicy dnsConfig hostAliases hostname subdomain runtimeClassName")
	uncheckedServiceFields = setOf("loadBalancerClass appProtocol")
	// untranslatedFields are the fields of Cilium and Calico rules that are not translated, and so make a verdict
	// unknown.
	untranslatedFields = setOf(`toFQDNs toServices toGroups fromGroups toNodes fromNodes icmps rules authentication
		serverNames listener http icmp notICMP notNets notPorts notProtocol notSelector
		serviceAccounts services domains`)
	ruleLists = setOf("ingress egress ingressDeny egressDeny")
)

// operatorOnlyFields lists the fields that only operators, Flux and Argo CD read, and that do not affect packets.
const operatorOnlyFields = `spec.resources spec.interval spec.retryInterval spec.timeout spec.install spec.upgrade
	spec.rollback spec.uninstall spec.test spec.maxHistory spec.driftDetection spec.dependsOn spec.wait
	spec.healthChecks spec.chart.spec.interval spec.syncPolicy.automated spec.syncPolicy.retry spec.info
	spec.ignoreDifferences spec.revisionHistoryLimit spec.podMetadata.labels.app.kubernetes.io/version`

// These sets name the fields that are evaluated, or that have no effect on the network. A change to any other field of
// the same kinds is reported as not checked.
var (
	knownWorkloadFields = setOf("spec.template spec.replicas spec.selector spec.workloadRef spec.revisionHistoryLimit")
	knownIngressFields  = setOf("spec.defaultBackend.service spec.rules")
	knownRouteFields    = setOf(
		"spec.hostnames spec.rules.name spec.rules.matches spec.rules.backendRefs spec.parentRefs")
	knownGatewayFields = setOf(`spec.listeners.name spec.listeners.port spec.listeners.protocol spec.listeners.hostname
		spec.listeners.allowedRoutes`)
	// The version of a release selects a chart, and so is unchecked. The version of an operator's resource only selects
	// an image.
	knownReleaseFields = setOf(operatorOnlyFields)
	knownOtherFields   = setOf(operatorOnlyFields + " spec.version")
	knownSettings      = setOf("defaults networkPolicy resolvers strictEgress failback exceptCIDRs maxEgressIPsPerNode")
)

var (
	// networkConfigName matches the names of the labels, annotations and ConfigMaps that configure a mesh, a network
	// plugin, DNS or a proxy.
	networkConfigName = regexp.MustCompile(`istio|linkerd|consul\.|kuma\.io|^kuma-|cilium|calico|\bcni\b|bandwidth|` +
		`metallb|coredns|kube-dns|node-local-dns|kube-proxy|ingress-nginx|traefik|(tcp|udp)-services`)
	// inertAnnotation matches the annotations of Services and routes that no proxy or load balancer reads.
	inertAnnotation = regexp.MustCompile(`^[^/]*$|(helm\.sh|argoproj\.io|fluxcd\.io|checksum|` +
		`(kubectl|config)\.kubernetes\.io|cert-manager\.io|prometheus\.io|gethomepage\.dev|towtank)/|` +
		`/(topology-mode|external-ip-pool|description|owner|team|contact|version|commit|revision|change-cause)$`)
)

// Input is what Find needs to know about the objects of the input.
type Input struct {
	Objects []*untyped.Object
	// ByID has the objects of built-in kinds by their ID, and CustomObjects the others.
	ByID, CustomObjects map[string]*untyped.Object
	// Referred has the Flux and Argo CD objects whose manifests were looked for, by ID, each with the failure or nil.
	Referred map[string]error
	// HasAbsentParent has a key for the ID of each Ingress and route that leads to a Service. The value is true if the
	// route has a parent that is not in the input.
	HasAbsentParent map[string]bool
	// ParentGateways are the Gateways that a route names.
	ParentGateways map[*untyped.Object]bool
	// Translated are the policies of other network plugins that are evaluated.
	Translated map[*untyped.Object]bool
}

// Find returns the fields of each object that may affect the network but are not evaluated.
func (in *Input) Find() (parts []Part) {
	for _, o := range in.Objects {
		u := Part{Key: o.ID() + " " + o.Group(), Check: finding.ChangeNotChecked, Object: o.ID(), Live: o.Live,
			Why: o.ID() + " has fields that are not evaluated"}
		content := in.uncheckedFields(o, &u)
		if content == nil {
			continue
		}
		if o.Group() == untyped.GatewayAPI {
			u.whole = o.Fields
		}
		u.File = o.Manifest.File
		u.Content = map[string]any(content)
		parts = append(parts, u)
	}
	return parts
}

// uncheckedFields returns the fields of the object o that may affect the network but are not evaluated. It returns nil
// if changes to the object need not be reported. The argument u is the entry that the caller is building for o.
// Depending on the object's kind, uncheckedFields updates fields of u, such as Why and Check.
func (in *Input) uncheckedFields(o *untyped.Object, u *Part) untyped.Fields {
	body := maps.Clone(o.Fields)
	body.Remove("apiVersion", "kind", "metadata", "status")
	failure, isReferred := in.Referred[o.ID()]
	switch hasAbsentParent, isRoute := in.HasAbsentParent[o.ID()]; {
	case o.Live && (o.IsPart || o.Is(kube.KindPod)):
		return nil
	case RenderHints[o.Kind+" "+o.Group()] != "" && isReferred && failure == nil:
		u.OnlyEdits, u.appliedDirs = true, directoriesOf(o)
		return in.uncheckedInReference(o)
	case RenderHints[o.Kind+" "+o.Group()] != "":
		u.Check, u.Why = finding.InputNotRead, WhyUnread(o, failure)
		return in.withSources(o, withoutPaths(body, knownReleaseFields))
	case o.Pod() != nil:
		u.OnlyEdits = true
		return uncheckedInWorkload(o, body)
	case o.Is(kube.KindService):
		u.OnlyEdits = true
		return withAnnotations(o, pickNames(body, uncheckedServiceFields))
	case isRoute && o.Is("Ingress"):
		u.OnlyEdits = true
		return withAnnotations(o, uncheckedInIngress(body))
	case isRoute:
		u.OnlyEdits = true
		return withAnnotations(o, uncheckedInRoute(body, hasAbsentParent))
	case o.Kind == "Gateway" && o.Group() == untyped.GatewayAPI && in.ParentGateways[o]:
		u.OnlyEdits = true
		return withAnnotations(o, withoutPaths(body, knownGatewayFields))
	case o.Is(kube.KindNamespace):
		return nilIfEmpty(networkMetadata(o.Fields))
	case o.Is("ConfigMap") && strings.Contains(o.Name, untyped.AgentName):
		var settings untyped.Fields
		_ = yaml.Unmarshal([]byte(o.Text("data", untyped.SettingsFile)), &settings) // checkSettings reports the mistake
		u.OnlyEdits = true
		return withoutPaths(settings, knownSettings)
	case o.Is("ConfigMap") && configuresNetwork(o):
		return body
	case in.Translated[o]:
		return nilIfEmpty(untranslatedRules(body))
	case isInert(o), o.Is(untyped.SimulatedKinds...), o.IsTranslatable():
		return nil
	}
	u.Why = o.ID() + " is not evaluated, and may affect connections"
	return withAnnotations(o, withoutPaths(body, knownOtherFields))
}

func nilIfEmpty(f untyped.Fields) untyped.Fields {
	if len(f) == 0 {
		return nil
	}
	return f
}

// isInert reports whether o has a kind that is not simulated and cannot affect the network, so that changes to it need
// no finding.
func isInert(o *untyped.Object) bool {
	isBuiltIn := o.Is(kube.Kind(o.Kind)) && kube.Kind(o.Kind).APIVersion() != ""
	affectsNetwork := o.Is(untyped.SimulatedKinds...) ||
		o.Is("Ingress", "IngressClass", kube.KindServiceCIDR, kube.KindEgressGroup)
	return inertGroups[o.Group()] || inertKinds[o.Kind] || untyped.IsStaged(o) || (isBuiltIn && !affectsNetwork)
}

// untranslatedRules returns the parts of a Cilium or Calico policy that towtank try cannot evaluate. The argument body
// has the policy's top-level fields, such as spec. If a rule has a field that cannot be evaluated, the whole rule is
// returned. A Cilium DNS rule with only the matchPattern "*" counts as such a field only if the policy also uses
// toFQDNs.
func untranslatedRules(body untyped.Fields) untyped.Fields {
	hasNames := len(pickNames(body, setOf("toFQDNs"))) > 0
	isUntranslated := func(_, name string, v any) (keep, drop bool) {
		text, isText := v.(string)
		isSelector := isText && (name == "selector" || name == "namespaceSelector")
		return untranslatedFields[name] || (isSelector && !policy.IsCalicoSelectorUnderstood(text, name != "selector")),
			name == "rules" && !hasNames && untyped.AsJSON(v) == `[{"dns":[{"matchPattern":"*"}]}]`
	}
	return filter(body, func(path, name string, v any) (keep, drop bool) {
		if rule, isMap := v.(map[string]any); isMap && ruleLists[name] && strings.Count(path, ".") == 1 {
			keep = len(filter(rule, isUntranslated)) > 0
			return keep, !keep
		}
		return isUntranslated(path, name, v)
	})
}

func uncheckedInWorkload(o *untyped.Object, body untyped.Fields) untyped.Fields {
	pod := networkMetadata(o.Pod())
	out := untyped.Fields{}
	spec := maps.Clone(o.Pod().Map("spec"))
	maps.DeleteFunc(spec, func(key string, v any) bool { return !uncheckedPodFields[key] || v == "ClusterFirst" })
	pod["spec"] = map[string]any(spec)
	switch {
	case o.Is(kube.KindPod):
		return pod
	case o.Is(kube.KindStatefulSet):
		out.EnsureMap("spec")["serviceName"] = o.Text("spec", "serviceName")
	case kube.Kind(o.Kind).APIVersion() == "":
		out = withoutPaths(body, knownWorkloadFields)
	}
	out.EnsureMap("spec")["template"] = map[string]any(pod)
	return out
}

// networkMetadata returns the labels and annotations of o that may configure the network.
func networkMetadata(o untyped.Fields) untyped.Fields {
	out := untyped.Fields{}
	for _, field := range []string{"labels", "annotations"} {
		for key, value := range o.Map("metadata", field) {
			if networkConfigName.MatchString(key) && !strings.HasPrefix(key, "checksum/") {
				out.EnsureMap("metadata", field)[key] = value
			}
		}
	}
	return out
}

// withAnnotations adds the network-related labels and annotations of the object o to the map fields, and returns that
// map. It adds the labels and annotations that may configure the network, and the annotations that a proxy or load
// balancer may read.
func withAnnotations(o *untyped.Object, fields untyped.Fields) untyped.Fields {
	maps.Copy(fields, networkMetadata(o.Fields))
	for key, value := range o.Map("metadata", "annotations") {
		if !inertAnnotation.MatchString(key) {
			fields.EnsureMap("metadata", "annotations")[key] = value
		}
	}
	return fields
}

// uncheckedInIngress returns the fields of an Ingress that may affect the network but are not evaluated. These include
// each rule and path without a Service backend, because such an entry still matches requests.
func uncheckedInIngress(body untyped.Fields) untyped.Fields {
	out := withoutPaths(body, knownIngressFields)
	if backend := body.Map("spec", "defaultBackend"); backend != nil && untyped.ServiceOfIngress(backend) == nil {
		out.EnsureMap("spec")["defaultBackend"] = map[string]any(backend)
	}
	for _, rule := range body.Maps("spec", "rules") {
		// The keys have no indexes, so that an entry stays the same when another is inserted before it.
		host := cmp.Or(rule.Text("host"), "*")
		paths := rule.Maps("http", "paths")
		if len(paths) == 0 {
			out.EnsureMap("spec")["rules["+host+"]"] = map[string]any(rule)
		}
		for _, path := range paths {
			if untyped.ServiceOfIngress(path.Map("backend")) == nil {
				key := fmt.Sprintf("rules[%s%s %s]", host, path.Text("path"), path.Text("pathType"))
				earlier := out.List("spec", key)
				out.EnsureMap("spec")[key] = append(earlier, path["backend"])
			}
		}
	}
	return out
}

// uncheckedInRoute returns the fields of a Gateway API route that may affect the network but are not evaluated.
// Examples are filters, and backends that are not Services.
func uncheckedInRoute(body untyped.Fields, hasAbsentParent bool) untyped.Fields {
	out := withoutPaths(body, knownRouteFields)
	if hasAbsentParent {
		out.EnsureMap("spec")["parentRefs"] = body.List("spec", "parentRefs")
	}
	for i, rule := range body.Maps("spec", "rules") {
		// A rule without a backend still takes its requests, and the Gateway answers them with an error.
		if !slices.ContainsFunc(rule.Maps("backendRefs"),
			func(ref untyped.Fields) bool { return ref["weight"] != float64(0) }) {
			out.EnsureMap("spec")[fmt.Sprintf("rules[%d]", i)] = map[string]any(rule)
		}
		for k, ref := range rule.Maps("backendRefs") {
			if at := fmt.Sprintf("rules[%d].backendRefs[%d]", i, k); !untyped.IsService(ref) || ref["port"] == nil {
				out.EnsureMap("spec")[at] = map[string]any(ref)
			} else if ref["filters"] != nil {
				out.EnsureMap("spec")[at+".filters"] = ref["filters"]
			}
		}
	}
	return out
}

// uncheckedInReference returns the fields of the Flux or Argo CD object o that decide whether, where and from which
// revision its manifests are applied. It is called if those manifests were rendered and are part of the input. The
// manifests are then evaluated, but these fields are not.
func (in *Input) uncheckedInReference(o *untyped.Object) untyped.Fields {
	spec := maps.Clone(o.Map("spec"))
	spec.Remove("values", "template") // the Applications of a set are objects of their own
	out := pickNames(untyped.Fields{"spec": map[string]any(spec)}, setOf("suspend kubeConfig server plugin"))
	out["cluster"] = o.Text("spec", "destination", "name")
	for i, source := range append(o.Maps("spec", "sources"), o.Map("spec", "source")) {
		if source.Text("chart") == "" && source.Text("targetRevision") != "" {
			out[fmt.Sprintf("targetRevision[%d]", i)] = source.Text("targetRevision")
		}
	}
	for _, source := range in.sourcesOf(o) {
		if source.Kind == "GitRepository" || source.Kind == "Secret" {
			out[source.ID()] = contentOf(source)
		}
	}
	return out
}

// directoriesOf returns the repository paths that a Flux Kustomization or an Argo CD Application names. It leaves out
// the repository's root.
func directoriesOf(o *untyped.Object) (out []string) {
	for _, source := range append(o.Maps("spec", "sources"), o.Map("spec", "source"), o.Map("spec")) {
		if dir := strings.Trim(path.Clean("/"+source.Text("path")), "/"); dir != "" {
			out = append(out, dir)
		}
	}
	return out
}

// withSources adds the contents of the objects that the Flux object o refers to, such as its repository and its values
// ConfigMaps, to the map fields. It returns that map. When two versions of the input are compared, a change to one of
// those objects then counts as a change to o.
func (in *Input) withSources(o *untyped.Object, fields untyped.Fields) untyped.Fields {
	for i, source := range in.sourcesOf(o) {
		fields[fmt.Sprintf("%s[%d]", source.Kind, i)] = contentOf(source)
		// Kustomize adds a hash of the content to the name, and the content is compared without its image tags.
		for _, v := range fields.Map("spec", "valuesFrom") {
			if ref, _ := v.(map[string]any); ref["name"] == source.Name && ref["kind"] == source.Kind {
				delete(ref, "name")
			}
		}
	}
	return fields
}

// sourcesOf returns the input objects from which the Flux object o takes its manifests, values or variables.
func (in *Input) sourcesOf(o *untyped.Object) (out []*untyped.Object) {
	spec := o.Map("spec")
	refs := slices.Concat(spec.Maps("valuesFrom"), spec.Maps("postBuild", "substituteFrom"),
		[]untyped.Fields{spec.Map("sourceRef"), spec.Map("chartRef"), spec.Map("chart", "spec", "sourceRef")})
	for _, ref := range refs {
		id := ref.Text("kind") + " " + cmp.Or(ref.Text("namespace"), o.Namespace) + "/" + ref.Text("name")
		if source := cmp.Or(in.ByID[id], in.CustomObjects[id]); source != nil {
			out = append(out, source)
		}
	}
	return out
}

// contentOf returns the spec and data of the object o, for comparing two versions of the input. For a Secret it returns
// only a hash, so that not even the keys are printed.
func contentOf(o *untyped.Object) any {
	if o.Kind == "Secret" {
		return fmt.Sprintf("%x", sha256.Sum256([]byte(untyped.AsJSON(o.Fields["data"], o.Fields["stringData"]))))
	}
	return map[string]any(withoutPaths(untyped.Fields{"spec": o.Fields["spec"], "data": o.Fields["data"]},
		knownReleaseFields))
}

// HiddenCopy returns a part for the object "hidden", which the later object "by" with the same ID replaces in the
// simulation. It returns none if either object is from a live cluster, or if their kind cannot affect the network.
func HiddenCopy(hidden, by *untyped.Object) []Part {
	if hidden.Live || by.Live || (isInert(hidden) && hidden.Template() == nil && !hidden.Is("ConfigMap")) {
		return nil
	}
	return []Part{{
		Key:         "copy of " + by.ID(),
		Check:       finding.DuplicateObject,
		Object:      by.ID(),
		File:        hidden.Manifest.File,
		Line:        hidden.Manifest.Line(""),
		Content:     map[string]any(hidden.Fields),
		Why:         "this copy of " + by.ID() + " is hidden by a later one",
		isRedundant: len(changedFields(hidden.Fields, by.Fields, false)) == 0,
	}}
}

// withoutPaths returns a copy of f without the fields at paths. A path has dots but no list indexes, as in
// "spec.rules.host".
func withoutPaths(f untyped.Fields, paths map[string]bool) untyped.Fields {
	return filter(f, func(path, _ string, v any) (keep, drop bool) {
		fields, _ := v.(map[string]any)
		entries, _ := v.([]any)
		return len(fields)+len(entries) == 0, paths[path]
	})
}

// pickNames returns a copy of f with only the fields, at any depth, whose names are in the given set.
func pickNames(f untyped.Fields, names map[string]bool) untyped.Fields {
	return filter(f, func(_, name string, _ any) (keep, drop bool) { return names[name], false })
}

// filter returns a copy of f with only the values that the callback choose selects. The callback gets each value v,
// with its field name and its dotted path, which has no list indexes. It returns drop to omit the value, or else keep
// to include the whole value. If it returns neither, filter descends into the value. A list that filter descends into
// becomes a map with keys such as "[2]", so that the remaining entries keep their indexes.
func filter(f untyped.Fields, choose func(path, name string, v any) (keep, drop bool)) untyped.Fields {
	var into func(out map[string]any, key, path, name string, v any)
	into = func(out map[string]any, key, path, name string, v any) {
		keep, drop := choose(path, name, v)
		if keep && !drop {
			out[key] = v
		}
		if keep || drop {
			return
		}
		inner := map[string]any{}
		switch v := v.(type) {
		case map[string]any:
			for name, value := range v {
				into(inner, name, path+"."+name, name, value)
			}
		case []any:
			for i, value := range v {
				into(inner, fmt.Sprintf("[%d]", i), path, name, value)
			}
		}
		if len(inner) > 0 {
			out[key] = inner
		}
	}
	out := untyped.Fields{}
	for name, value := range f {
		into(out, name, name, name, value)
	}
	return out
}
