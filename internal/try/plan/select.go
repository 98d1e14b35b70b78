package plan

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/agent/serviceip"
	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner/balancer"
	"towtank/sim/kube"
)

// These constants describe things that are left out of the simulated cluster, where a Kubernetes kind alone would not
// describe them. They are used as keys of Plan.omittedCounts, and are shown to the user.
const (
	endedPod  = "Pod that has ended"
	idleJob   = "Job or CronJob that runs no Pod"
	apiServer = "Service of the API server"
	clusterIP = "clusterIP"

	stagedPolicy = "staged policy of Calico"
)

// selectObjects decides for each object of the input whether to keep it for the simulated cluster, translate it, or
// omit it.
func (p *Plan) selectObjects() {
	uids := map[string]bool{}
	running := map[string]bool{}
	replaced := map[*untyped.Object]bool{}
	for _, o := range p.all {
		if uid := o.Text("metadata", "uid"); uid != "" && (o.Is(untyped.SimulatedKinds...) || o.Template() != nil) {
			uids[uid] = true
		}
		if o.Is(kube.KindPod) {
			for _, owner := range p.ownersOf(o) {
				// Applying a workload's manifest to a cluster replaces the Pods that the workload has there.
				if w := p.byID[owner]; w != nil && w.Template() != nil && !w.Live &&
					(o.Live || w.Manifest.File != o.Manifest.File) {
					replaced[o] = true
					p.assume("the dumped Pods of %s are replaced by those of %s", owner, w.Manifest.File)
					continue
				}
				running[owner] = true
				p.InputIDs[o.ID()] = owner
			}
		}
	}
	for _, o := range p.all {
		owned := slices.ContainsFunc(o.Maps("metadata", "ownerReferences"),
			func(r untyped.Fields) bool { return uids[r.Text("uid")] })
		o.IsPart = o.IsPart || owned
		switch {
		case replaced[o]:
			delete(p.InputIDs, o.ID())
			delete(p.byID, o.ID())
		case o.Is(kube.KindPod):
			p.keepPod(o)
		case o.Template() != nil && (running[o.ID()] || owned):
			p.omitsPodOwners = p.omitsPodOwners || running[o.ID()]
		case o.Template() != nil:
			p.keepWorkload(o, len(running) > 0)
		case o.Key() == "default/kubernetes" && o.Is(kube.KindService):
			p.omittedCounts[apiServer]++
		case o.Is(kube.KindEndpoints, kube.KindEndpointSlice) && p.isDerived(o):
		case o.Is(untyped.SimulatedKinds...):
			p.kept = append(p.kept, o)
		case o.IsTranslatable():
			p.translateAdminPolicy(o)
		case p.findAPIServerBackends(o):
		default:
			p.omit(o)
		}
	}
	p.findRoutes()
	p.findUnknownEndpoints()
}

// ownersOf returns the IDs in the Pod's chain of owners, starting with the direct owner. If the owning ReplicaSet is
// not in the input, the Deployment is inferred from the ReplicaSet's name.
func (p *Plan) ownersOf(pod *untyped.Object) (out []string) {
	for o := pod; o != nil && len(out) < 4; {
		refs := o.Maps("metadata", "ownerReferences")
		if len(refs) == 0 || refs[0].Text("kind") == string(kube.KindNode) {
			break
		}
		kind := refs[0].Text("kind")
		name := refs[0].Text("name")
		out = append(out, kind+" "+pod.Namespace+"/"+name)
		o = p.byID[out[len(out)-1]]
		hash := pod.Text("metadata", "labels", "pod-template-hash")
		if name, ok := strings.CutSuffix(name, "-"+hash); o == nil && ok && kind == string(kube.KindReplicaSet) {
			out = append(out, "Deployment "+pod.Namespace+"/"+name)
		}
	}
	return out
}

// keepPod adds the Pod o to the cluster, and preserves its state: unscheduled, not started, not ready or terminating.
// It omits a Pod that has finished.
func (p *Plan) keepPod(o *untyped.Object) {
	ref, phase := lang.PodRef{Namespace: o.Namespace, Name: o.Name}, o.Text("status", "phase")
	if phase == string(corev1.PodSucceeded) || phase == string(corev1.PodFailed) {
		p.omittedCounts[endedPod]++
		return
	}
	p.kept = append(p.kept, o)
	p.podCount++
	if len(validation.IsDNS1123Subdomain(o.Name))+len(validation.IsDNS1123Label(o.Namespace)) > 0 {
		return // the API server reports the invalid name
	}
	switch {
	case phase == string(corev1.PodPending) && o.Text("spec", "nodeName") == "":
		// The Pod was not scheduled in the real cluster, so keep it unscheduled here.
		o.EnsureMap("spec")["schedulingGates"] = []any{map[string]any{"name": "pending"}}
	case phase == string(corev1.PodPending):
		p.podStateSteps = append(p.podStateSteps, lang.PodStop{Pod: ref})
	case slices.ContainsFunc(o.Maps("status", "conditions"), func(c untyped.Fields) bool {
		return c.Text("type") == string(corev1.PodReady) && c.Text("status") != string(corev1.ConditionTrue)
	}):
		p.podStateSteps = append(p.podStateSteps, lang.PodReady{Pod: ref})
	}
	if o.Text("metadata", "deletionTimestamp") != "" {
		p.podStateSteps = append(p.podStateSteps, lang.PodTerminate{Pod: ref})
	}
}

// isDerived reports whether the Endpoints or EndpointSlice o can be left out of the simulation, because Kubernetes
// controllers derive it from other objects. The endpoints of a Service without a selector must stay, because nothing
// would recreate them.
//
// It has a side effect: if a Kubernetes controller manages an EndpointSlice that must stay, isDerived removes the
// slice's managed-by label.
func (p *Plan) isDerived(o *untyped.Object) bool {
	labels := o.Map("metadata", "labels")
	service := o.Key()
	if o.Is(kube.KindEndpointSlice) {
		service = o.Namespace + "/" + labels.Text(discoveryv1.LabelServiceName)
	}
	svc := p.byID["Service "+service]
	switch manager := labels.Text(discoveryv1.LabelManagedBy); {
	case service == "default/kubernetes":
		return true
	case o.Is(kube.KindEndpoints):
		return o.Live && (svc == nil || len(svc.Map("spec", "selector")) > 0)
	case !strings.HasSuffix(manager, "controller.k8s.io"):
		return false
	case svc == nil || len(svc.Map("spec", "selector")) > 0 || p.byID["Endpoints "+service] != nil:
		return true
	}
	labels.Remove(discoveryv1.LabelManagedBy)
	return false
}

// omit records that the object o is left out of the simulated cluster, by counting it in p.omittedCounts. If o refers
// to manifests that are not in the input, as a HelmRelease may, omit also adds a warning. If o is a policy of another
// network plugin, omit adds it to p.Foreign.
//
// The exception is a Flux or Argo CD object whose manifests were rendered into the input. For such an object, omit only
// adds a note to p.Assumptions.
func (p *Plan) omit(o *untyped.Object) {
	failure, isReferred := p.Real.Referred[o.ID()]
	if isReferred && failure == nil {
		p.assume("Flux or Argo CD applies this version of the repository to one cluster, whatever revision it names")
		return
	}
	p.omittedCounts[omittedAs(o)]++
	if unchecked.RenderHints[o.Kind+" "+o.Group()] != "" {
		p.unreadReferences = append(p.unreadReferences, o)
		p.warn(finding.InputNotRead, o, "", "%s", unchecked.WhyUnread(o, p.Real.Referred[o.ID()]))
	}
	p.recordForeignPolicy(o)
}

// omittedAs returns the key under which the object is counted in Plan.omittedCounts. The key is usually the object's
// kind, or "KIND of GROUP" for a custom resource.
func omittedAs(o *untyped.Object) string {
	what := o.Kind
	if o.Group() != untyped.Group(kube.Kind(o.Kind).APIVersion()) &&
		(!strings.HasSuffix(what, "NetworkPolicy") || kube.Kind(what).APIVersion() != "") {
		what += " of " + o.Group()
	}
	if untyped.IsStaged(o) {
		what = stagedPolicy
	}
	return escape.Line(what)
}

// omissionEffect returns a message about the consequence of leaving something out of the simulation. The argument
// "what" is a kind such as "Ingress", or another key of Plan.omittedCounts.
func omissionEffect(what string) string {
	switch {
	case strings.Contains(what+" ", "NetworkPolicy "):
		return "not enforced here; in your cluster it may block connections"
	case what == "Ingress", strings.HasPrefix(what, "IngressClass"), strings.HasSuffix(what, " of "+untyped.GatewayAPI):
		return "no proxy runs here; its backends are tested directly"
	case what == string(kube.KindServiceCIDR), what == clusterIP:
		return "Services may get other addresses here"
	case what == endedPod, what == idleJob:
		return "nothing answers there"
	case what == apiServer:
		return "not simulated"
	case kube.Kind(what).APIVersion() != "", what == stagedPolicy:
		return "no effect on the network"
	}
	return "unknown here; in your cluster they may change who reaches whom"
}

// describeOmitted turns p.omittedCounts into messages for the user, one for each distinct consequence.
func (p *Plan) describeOmitted() {
	alike := map[string][]string{}
	for _, what := range slices.Sorted(maps.Keys(p.omittedCounts)) {
		effect := omissionEffect(what)
		alike[effect] = append(alike[effect], fmt.Sprintf("%d %s", p.omittedCounts[what], what))
	}
	for _, why := range slices.Sorted(maps.Keys(alike)) {
		p.Omitted = append(p.Omitted, fmt.Sprintf("%s (%s)", strings.Join(alike[why], ", "), why))
	}
}

// These fields are removed from objects before the objects go into the simulated cluster. Each field is either set only
// by a running cluster, or is not needed for the simulation and may be confidential. A handwritten manifest keeps its
// unknown fields, so that validation finds misspelt names.
var (
	removedMetaFields = []string{
		"uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "ownerReferences", "selfLink",
		"generateName", "finalizers", "deletionTimestamp", "deletionGracePeriodSeconds", "clusterName",
	}
	removedPodFields = []string{
		"volumes", "serviceAccount", "serviceAccountName", "imagePullSecrets", "securityContext", "priority",
		"priorityClassName", "preemptionPolicy", "schedulerName", "terminationGracePeriodSeconds", "enableServiceLinks",
		"dnsPolicy", "restartPolicy", "ephemeralContainers", "activeDeadlineSeconds",
	}
	removedContainerFields = []string{
		"env", "envFrom", "command", "args", "volumeMounts", "volumeDevices", "resources", "livenessProbe",
		"startupProbe", "readinessProbe", "lifecycle", "securityContext", "terminationMessagePath",
		"terminationMessagePolicy", "imagePullPolicy",
	}
)

// Pods and containers from a live cluster keep only these fields. The live cluster may be newer than the simulated one,
// and so may use fields that the simulated API server does not know.
var (
	livePodFields = []string{
		"containers", "initContainers", "nodeName", "nodeSelector", "affinity", "tolerations", "hostNetwork",
		"hostname",
		"subdomain", "schedulingGates",
	}
	liveContainerFields = []string{"name", "image", "ports", "restartPolicy"}
)

// clean removes unneeded fields, such as most of the status, from the objects that go into the simulated cluster
// (p.kept). It then adds those objects to p.Objects, and writes the messages about omitted objects to p.Omitted.
func (p *Plan) clean() {
	for _, o := range p.kept {
		meta := o.Map("metadata")
		p.cleanMeta(o, meta)
		if meta != nil {
			meta["name"] = o.Name
			if o.Namespace == "" {
				meta.Remove("namespace")
			} else if o.Namespace != "default" {
				meta["namespace"] = o.Namespace
			}
		}
		switch {
		case o.Is(kube.KindService):
			o.Map("status").KeepOnly("loadBalancer")
		case o.Is(kube.KindNamespace):
			o.KeepOnly("apiVersion", "kind", "metadata")
		case !o.Is(kube.KindNode):
			o.Remove("status")
		}
		if o.Live && o.Is(kube.KindNetworkPolicy) {
			maskNetworks(o)
		}
		if template := o.Template(); template != nil {
			p.cleanMeta(o, template.Map("metadata"))
			o.Map("spec").Remove("volumeClaimTemplates", "paused") // a paused Deployment has its Pods in a cluster
			if !p.rollout {
				o.Map("spec").Remove("minReadySeconds")
			}
		}
		if pod := o.Pod().Map("spec"); pod != nil {
			p.cleanPod(pod, o.Live)
		}
		p.Objects[o.ID()] = o.Fields
	}
	p.describeOmitted()
}

// maskNetworks clears the host bits in the ipBlocks of a NetworkPolicy. Older API servers accepted such CIDRs, so live
// clusters may still have them.
func maskNetworks(o *untyped.Object) {
	masked := func(v any) any {
		text, _ := v.(string)
		if n, err := netip.ParsePrefix(text); err == nil {
			return n.Masked().String()
		}
		return v
	}
	for _, rule := range slices.Concat(o.Maps("spec", "ingress"), o.Maps("spec", "egress")) {
		for _, peer := range slices.Concat(rule.Maps("from"), rule.Maps("to")) {
			if block := peer.Map("ipBlock"); block != nil {
				block["cidr"] = masked(block["cidr"])
				for i, except := range block.List("except") {
					block.List("except")[i] = masked(except)
				}
			}
		}
	}
}

const ipPoolsAnnotation = "ipam.antrea.io/ippools"

// cleanMeta removes server-set fields and irrelevant annotations from meta, which is the metadata of the object o or of
// its Pod template. It keeps all labels. It also removes an annotation that names an IP pool which the input lacks, if
// o already has its address. That is the case for a Service with a load balancer status, and for a Pod or workload from
// a live cluster.
func (p *Plan) cleanMeta(o *untyped.Object, meta untyped.Fields) {
	meta.Remove(removedMetaFields...)
	annotations := meta.Map("annotations")
	maps.DeleteFunc(annotations, func(key string, _ any) bool {
		if p.rollout && o.Is(kube.KindService) && balancer.IsProviderAnnotation(key) {
			return false
		}
		return !strings.Contains(key, ".antrea.io/") && !strings.HasPrefix(key, "towtank/") &&
			key != corev1.AnnotationTopologyMode
	})
	if len(o.List("status", "loadBalancer", "ingress")) > 0 &&
		p.byID["ExternalIPPool "+annotations.Text(serviceip.PoolAnnotation)] == nil {
		annotations.Remove(serviceip.PoolAnnotation)
	}
	for pool := range strings.SplitSeq(annotations.Text(ipPoolsAnnotation), ",") {
		pool = strings.TrimSpace(pool)
		if o.Live && pool != "" && p.byID["IPPool "+pool] == nil {
			annotations.Remove(ipPoolsAnnotation, "ipam.antrea.io/pod-ips")
			p.assume("IPPool %s is not in the input: its Pods have addresses of their nodes' networks", pool)
		}
	}
	if len(annotations) == 0 {
		meta.Remove("annotations")
	}
}
