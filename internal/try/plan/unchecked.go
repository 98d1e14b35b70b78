package plan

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
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// Each field of the input is evaluated, or cannot affect the network, or is unchecked. This file says which are
// unchecked, and notchecked.go compares them between two versions. A kind that is not named here is unchecked as a
// whole, and so is each field of a custom resource that is not named.

// Unchecked is a part of the input that may affect the network, and that no stage evaluates.
type Unchecked struct {
	// Key is the same in two versions of the input.
	Key string
	// Check, Object, File and Line are those of the finding about a change. Why names the part, and gives the reason.
	Check, Object, File string
	Line                int
	Why                 string
	// Content is a value of JSON. A text in it may be a file.
	Content any

	// isRedundant is set for copies of an object that equal the one that is tested.
	isRedundant bool
	// onlyEdits is set if the connections show that the object comes or goes.
	onlyEdits bool
	// applies has the directories of the repository that a followed reference of Flux or Argo CD applies.
	applies []string
	live    bool
	// whole is the object itself, if other objects decide which of its fields are unchecked.
	whole Fields
}

func setOf(words string) map[string]bool {
	out := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		out[word] = true
	}
	return out
}

// The groups and kinds that cannot affect the network, besides most of Kubernetes' own. Secrets and the sources of Flux
// count as parts of the releases that use them.
var (
	inertGroups = setOf(`cert-manager.io external-secrets.io bitnami.com keda.sh autoscaling.k8s.io storage.k8s.io
		snapshot.storage.k8s.io flowcontrol.apiserver.k8s.io velero.io volsync.backube grafana.integreatly.org
		source.toolkit.fluxcd.io image.toolkit.fluxcd.io notification.toolkit.fluxcd.io kustomize.config.k8s.io`)
	inertKinds = setOf(`AppProject AnalysisTemplate PrometheusRule AlertmanagerConfig ServiceMonitor PodMonitor
		ReferenceGrant ScheduledBackup SecretProviderClass`)
)

// The fields that are unchecked in kinds whose other fields are all evaluated, or have no effect.
var (
	uncheckedOfPod     = setOf("dnsPolicy dnsConfig hostAliases hostname subdomain runtimeClassName")
	uncheckedOfService = setOf("loadBalancerClass appProtocol")
	// untranslated are the fields of Cilium's and Calico's rules that only make a verdict unknown.
	untranslated = setOf(`toFQDNs toServices toGroups fromGroups toNodes fromNodes icmps rules authentication
		serverNames listener http icmp notICMP notNets notPorts notProtocol notSelector
		serviceAccounts services domains`)
	ruleLists = setOf("ingress egress ingressDeny egressDeny")
)

// forOperators has what operators, Flux and Argo CD need to know, and no packet notices.
const forOperators = `spec.resources spec.interval spec.retryInterval spec.timeout spec.install spec.upgrade
	spec.rollback spec.uninstall spec.test spec.maxHistory spec.driftDetection spec.dependsOn spec.wait
	spec.healthChecks spec.chart.spec.interval spec.syncPolicy.automated spec.syncPolicy.retry spec.info
	spec.ignoreDifferences spec.revisionHistoryLimit spec.podMetadata.labels.app.kubernetes.io/version`

// The fields that are evaluated, or have no effect, in kinds whose other fields are unchecked.
var (
	knownOfWorkload = setOf("spec.template spec.replicas spec.selector spec.workloadRef spec.revisionHistoryLimit")
	knownOfIngress  = setOf(`spec.defaultBackend.service spec.rules.host spec.rules.http.paths.path
		spec.rules.http.paths.pathType spec.rules.http.paths.backend.service`)
	knownOfRoute   = setOf("spec.hostnames spec.rules.name spec.rules.matches spec.rules.backendRefs spec.parentRefs")
	knownOfGateway = setOf(`spec.listeners.name spec.listeners.port spec.listeners.protocol spec.listeners.hostname
		spec.listeners.allowedRoutes`)
	// The version of a release chooses a chart. That of an operator's resource only chooses an image.
	knownOfRelease  = setOf(forOperators)
	knownOfOther    = setOf(forOperators + " spec.version")
	knownOfSettings = setOf("defaults networkPolicy resolvers strictEgress failback exceptCIDRs maxEgressIPsPerNode")
)

var (
	// ofNetwork matches the names of the labels, annotations and ConfigMaps that configure a mesh, a network plugin,
	// DNS or a proxy.
	ofNetwork = regexp.MustCompile(`istio|linkerd|consul\.|kuma\.io|^kuma-|cilium|calico|\bcni\b|bandwidth|` +
		`metallb|coredns|kube-dns|node-local-dns|kube-proxy|ingress-nginx|traefik|(tcp|udp)-services`)
	// inertAnnotation matches the annotations of Services and routes that no proxy or load balancer reads.
	inertAnnotation = regexp.MustCompile(`^[^/]*$|(helm\.sh|argoproj\.io|fluxcd\.io|checksum|` +
		`(kubectl|config)\.kubernetes\.io|cert-manager\.io|prometheus\.io|gethomepage\.dev|towtank)/|` +
		`/(topology-mode|external-ip-pool|description|owner|team|contact|version|commit|revision|change-cause)$`)
)

// findUnchecked must run before clean, which removes the fields that it reads.
func (p *Plan) findUnchecked() {
	for _, o := range p.all {
		u := Unchecked{Key: o.id() + " " + o.group(), Check: finding.ChangeNotChecked, Object: o.id(), live: o.live,
			Why: o.id() + " has fields that are not evaluated"}
		content := p.uncheckedFields(o, &u)
		if content == nil {
			continue
		}
		if o.group() == gatewayAPI {
			u.whole = o.Fields
		}
		u.File = o.from.File
		u.Content = map[string]any(content)
		p.Unchecked = append(p.Unchecked, u)
	}
}

// uncheckedFields returns the unchecked fields of an object, and adjusts u to its kind. It returns nil if the kind has
// no such fields.
func (p *Plan) uncheckedFields(o *object, u *Unchecked) Fields {
	body := maps.Clone(o.Fields)
	body.without("apiVersion", "kind", "metadata", "status")
	failure, isReferred := p.Real.Referred[o.id()]
	switch route, isRoute := p.Routes[o.id()]; {
	case o.live && (o.isPart || o.is(kube.KindPod)):
		return nil
	case renderers[o.kind+" "+o.group()] != "" && isReferred && failure == nil:
		u.onlyEdits, u.applies = true, directoriesOf(o)
		return p.ofFollowed(o)
	case renderers[o.kind+" "+o.group()] != "":
		u.Check, u.Why = finding.InputNotRead, p.whyUnread(o)
		return p.withSources(o, except(body, knownOfRelease))
	case o.pod() != nil:
		u.onlyEdits = true
		return ofWorkload(o, body)
	case o.is(kube.KindService):
		u.onlyEdits = true
		return withAnnotations(o, pick(body, uncheckedOfService))
	case isRoute && o.is("Ingress"):
		u.onlyEdits = true
		return withAnnotations(o, ofIngress(body))
	case isRoute:
		u.onlyEdits = true
		return withAnnotations(o, ofRoute(body, route))
	case o.kind == "Gateway" && o.group() == gatewayAPI && p.parents[o]:
		u.onlyEdits = true
		return withAnnotations(o, except(body, knownOfGateway))
	case o.is(kube.KindNamespace):
		return unlessEmpty(ofMetadata(o.Fields))
	case o.is("ConfigMap") && strings.Contains(o.name, agentName):
		var settings Fields
		_ = yaml.Unmarshal([]byte(o.Text("data", settingsFile)), &settings) // checkSettings reports the mistake
		u.onlyEdits = true
		return except(settings, knownOfSettings)
	case o.is("ConfigMap") && ofNetwork.MatchString(o.name):
		return body
	case p.isComputed(o):
		return unlessEmpty(ofComputed(body))
	case o.isInert(), o.is(acting...), o.translatable():
		return nil
	}
	u.Why = o.id() + " is not evaluated, and may affect connections"
	return withAnnotations(o, except(body, knownOfOther))
}

func unlessEmpty(f Fields) Fields {
	if len(f) == 0 {
		return nil
	}
	return f
}

// isInert reports whether no object of this kind is unchecked, although the simulated cluster does not get it.
func (o *object) isInert() bool {
	isBuiltIn := o.is(kube.Kind(o.kind)) && kube.Kind(o.kind).APIVersion() != ""
	return inertGroups[o.group()] || inertKinds[o.kind] || isStaged(o) ||
		(isBuiltIn && !o.is(acting...) && !o.is("Ingress", "IngressClass", kube.KindServiceCIDR, kube.KindEgressGroup))
}

func (p *Plan) isComputed(o *object) bool {
	return strings.HasSuffix(o.kind, "NetworkPolicy") &&
		slices.ContainsFunc(p.Foreign, func(f Foreign) bool { return f.Computed != nil && p.sources[f.ID] == o })
}

// ofComputed returns the rules of a policy of Cilium or Calico that are not translated completely. Such a rule is
// unchecked as a whole. A rule that lets Cilium see all DNS traffic matters only beside rules with domain names.
func ofComputed(body Fields) Fields {
	hasNames := len(pick(body, setOf("toFQDNs"))) > 0
	isUntranslated := func(_, name string, v any) (keep, drop bool) {
		text, isText := v.(string)
		isSelector := isText && (name == "selector" || name == "namespaceSelector")
		return untranslated[name] || (isSelector && !policy.IsCalicoSelectorUnderstood(text, name != "selector")),
			name == "rules" && !hasNames && asJSON(v) == `[{"dns":[{"matchPattern":"*"}]}]`
	}
	return filter(body, func(path, name string, v any) (keep, drop bool) {
		if rule, isMap := v.(map[string]any); isMap && ruleLists[name] && strings.Count(path, ".") == 1 {
			keep = len(filter(rule, isUntranslated)) > 0
			return keep, !keep
		}
		return isUntranslated(path, name, v)
	})
}

func ofWorkload(o *object, body Fields) Fields {
	pod := ofMetadata(o.pod())
	out := Fields{}
	spec := maps.Clone(o.pod().Map("spec"))
	maps.DeleteFunc(spec, func(key string, v any) bool { return !uncheckedOfPod[key] || v == "ClusterFirst" })
	pod["spec"] = map[string]any(spec)
	switch {
	case o.is(kube.KindPod):
		return pod
	case o.is(kube.KindStatefulSet):
		out.make("spec")["serviceName"] = o.Text("spec", "serviceName")
	case kube.Kind(o.kind).APIVersion() == "":
		out = except(body, knownOfWorkload)
	}
	out.make("spec")["template"] = map[string]any(pod)
	return out
}

// ofMetadata returns the labels and annotations that configure the network.
func ofMetadata(o Fields) Fields {
	out := Fields{}
	for _, field := range []string{"labels", "annotations"} {
		for key, value := range o.Map("metadata", field) {
			if ofNetwork.MatchString(key) && !strings.HasPrefix(key, "checksum/") {
				out.make("metadata", field)[key] = value
			}
		}
	}
	return out
}

// withAnnotations adds to some fields the annotations of an object that a controller may read.
func withAnnotations(o *object, fields Fields) Fields {
	maps.Copy(fields, ofMetadata(o.Fields))
	for key, value := range o.Map("metadata", "annotations") {
		if !inertAnnotation.MatchString(key) {
			fields.make("metadata", "annotations")[key] = value
		}
	}
	return fields
}

// ofIngress returns the unchecked fields of an Ingress. They include each rule and path that leads to no Service, because
// it still takes requests.
func ofIngress(body Fields) Fields {
	out := except(body, knownOfIngress)
	if backend := body.Map("spec", "defaultBackend"); backend != nil && serviceOfIngress(backend) == nil {
		out.make("spec")["defaultBackend"] = map[string]any(backend)
	}
	for i, rule := range body.Maps("spec", "rules") {
		paths := rule.Maps("http", "paths")
		if len(paths) == 0 {
			out.make("spec")[fmt.Sprintf("rules[%d]", i)] = map[string]any(rule)
		}
		for k, path := range paths {
			if serviceOfIngress(path.Map("backend")) == nil {
				out.make("spec")[fmt.Sprintf("rules[%d].host", i)] = rule.Text("host")
				out.make("spec")[fmt.Sprintf("rules[%d].http.paths[%d]", i, k)] = map[string]any(path)
			}
		}
	}
	return out
}

// ofRoute returns the unchecked fields of a route of the Gateway API.
func ofRoute(body Fields, route Route) Fields {
	out := except(body, knownOfRoute)
	if route.HasAbsentParent {
		out.make("spec")["parentRefs"] = body.List("spec", "parentRefs")
	}
	for i, rule := range body.Maps("spec", "rules") {
		// A rule without a backend still takes its requests, and the Gateway answers them with an error.
		if !slices.ContainsFunc(rule.Maps("backendRefs"),
			func(ref Fields) bool { return ref["weight"] != float64(0) }) {
			out.make("spec")[fmt.Sprintf("rules[%d]", i)] = map[string]any(rule)
		}
		for k, ref := range rule.Maps("backendRefs") {
			if at := fmt.Sprintf("rules[%d].backendRefs[%d]", i, k); !isService(ref) || ref["port"] == nil {
				out.make("spec")[at] = map[string]any(ref)
			} else if ref["filters"] != nil {
				out.make("spec")[at+".filters"] = ref["filters"]
			}
		}
	}
	return out
}

// ofFollowed returns what decides whether, where and from which revision Flux or Argo CD applies a rendered source.
func (p *Plan) ofFollowed(o *object) Fields {
	spec := maps.Clone(o.Map("spec"))
	spec.without("values", "template") // the Applications of a set are objects of their own
	out := pick(Fields{"spec": map[string]any(spec)}, setOf("suspend kubeConfig server plugin"))
	out["cluster"] = o.Text("spec", "destination", "name")
	for i, source := range append(o.Maps("spec", "sources"), o.Map("spec", "source")) {
		if source.Text("chart") == "" && source.Text("targetRevision") != "" {
			out[fmt.Sprintf("targetRevision[%d]", i)] = source.Text("targetRevision")
		}
	}
	for _, source := range p.sourcesOf(o) {
		if source.kind == "GitRepository" || source.kind == "Secret" {
			out[source.id()] = contentOf(source)
		}
	}
	return out
}

// directoriesOf returns the paths that a Kustomization or an Application names, apart from the repository's root.
func directoriesOf(o *object) (out []string) {
	for _, source := range append(o.Maps("spec", "sources"), o.Map("spec", "source"), o.Map("spec")) {
		if dir := strings.Trim(path.Clean("/"+source.Text("path")), "/"); dir != "" {
			out = append(out, dir)
		}
	}
	return out
}

// withSources adds to the fields of a release the repository and the values that it refers to.
func (p *Plan) withSources(o *object, fields Fields) Fields {
	for i, source := range p.sourcesOf(o) {
		fields[fmt.Sprintf("%s[%d]", source.kind, i)] = contentOf(source)
		// Kustomize adds a hash of the content to the name, and the content is compared without its image tags.
		for _, v := range fields.Map("spec", "valuesFrom") {
			if ref, _ := v.(map[string]any); ref["name"] == source.name && ref["kind"] == source.kind {
				delete(ref, "name")
			}
		}
	}
	return fields
}

// sourcesOf returns the objects of the input that an object of Flux takes its manifests, values or variables from.
func (p *Plan) sourcesOf(o *object) (out []*object) {
	spec := o.Map("spec")
	refs := slices.Concat(spec.Maps("valuesFrom"), spec.Maps("postBuild", "substituteFrom"),
		[]Fields{spec.Map("sourceRef"), spec.Map("chartRef"), spec.Map("chart", "spec", "sourceRef")})
	for _, ref := range refs {
		id := ref.Text("kind") + " " + cmp.Or(ref.Text("namespace"), o.namespace) + "/" + ref.Text("name")
		if source := cmp.Or(p.named[id], p.sources[id]); source != nil {
			out = append(out, source)
		}
	}
	return out
}

// contentOf returns only a hash for a Secret, so that not even its keys are printed.
func contentOf(o *object) any {
	if o.kind == "Secret" {
		return fmt.Sprintf("%x", sha256.Sum256([]byte(asJSON(o.Fields["data"], o.Fields["stringData"]))))
	}
	return map[string]any(except(Fields{"spec": o.Fields["spec"], "data": o.Fields["data"]}, knownOfRelease))
}

// hide notes that an object replaces another one with the same name.
func (p *Plan) hide(hidden, by *object) {
	if hidden.live || by.live || (hidden.isInert() && hidden.template() == nil && !hidden.is("ConfigMap")) {
		return
	}
	p.Unchecked = append(p.Unchecked, Unchecked{Key: "copy of " + by.id(), Check: finding.DuplicateObject,
		Object: by.id(), File: hidden.from.File, Line: hidden.from.Line(""), Content: map[string]any(hidden.Fields),
		Why:         "this copy of " + by.id() + " is hidden by a later one",
		isRedundant: len(changedFields(hidden.Fields, by.Fields, false)) == 0})
}

// except returns a copy of some fields without those at some paths, which have no indexes.
func except(f Fields, paths map[string]bool) Fields {
	return filter(f, func(path, _ string, v any) (keep, drop bool) {
		fields, _ := v.(map[string]any)
		entries, _ := v.([]any)
		return len(fields)+len(entries) == 0, paths[path]
	})
}

// pick returns the fields that have some names, at any depth.
func pick(f Fields, names map[string]bool) Fields {
	return filter(f, func(_, name string, _ any) (keep, drop bool) { return names[name], false })
}

// filter keeps the values that a function chooses, and looks into those that it neither keeps nor drops. A list becomes
// a map from its indexes, so that the entries that are left keep their names.
func filter(f Fields, choose func(path, name string, v any) (keep, drop bool)) Fields {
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
	out := Fields{}
	for name, value := range f {
		into(out, name, name, name, value)
	}
	return out
}
