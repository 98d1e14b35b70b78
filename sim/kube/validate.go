package kube

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metav1validation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/utils/ptr"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
)

// validateMeta validates the name, namespace, labels and annotations of o.
func validateMeta(info *kindInfo, o object) []Problem {
	p := &problems{}
	name := o.GetName()
	var why []string
	switch info.kind {
	case KindService, KindNamespace:
		why = validation.IsDNS1123Label(name)
	case "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding":
		if name == "" || strings.ContainsAny(name, "/%") {
			why = []string{"a name without / and %"}
		}
	default:
		why = validation.IsDNS1123Subdomain(name)
	}
	switch {
	case name == "" && o.GetGenerateName() != "":
		p.addf("metadata.generateName",
			"is not supported here: names must be the same in every run; use metadata.name")
	case name == "":
		p.addf("metadata.name", "is required")
	case len(why) > 0:
		p.invalid("metadata.name", name, "%s", why[0])
	}
	if ns := o.GetNamespace(); !info.Namespaced && ns != "" {
		p.addf("metadata.namespace", "found %q, but objects of kind %s have no namespace", ns, info.kind)
	} else if ns != "" && len(validation.IsDNS1123Label(ns)) > 0 {
		p.invalid("metadata.namespace", ns, "the name of a Namespace")
	}
	p.addFieldErrors(metav1validation.ValidateLabels(o.GetLabels(), field.NewPath("metadata", "labels")))
	p.addFieldErrors(apivalidation.ValidateAnnotations(o.GetAnnotations(), field.NewPath("metadata", "annotations")))
	return p.list
}

// admit defaults and validates object o before it is stored. The parameter old is the stored version, or nil for a new
// object. For a Service, admit also allocates addresses and node ports.
func (c *Cluster) admit(info *kindInfo, old, o object) []Problem {
	p := &problems{}
	switch o := o.(type) {
	case *corev1.Service:
		was, _ := old.(*corev1.Service)
		return c.admitService(was, o)
	case *v1beta1.Egress:
		was, _ := old.(*v1beta1.Egress)
		p.list = admitEgress(was, o)
	case *v1beta1.ExternalIPPool:
		was, _ := old.(*v1beta1.ExternalIPPool)
		p.list = admitExternalIPPool(was, o)
	case *v1beta1.IPPool:
		was, _ := old.(*v1beta1.IPPool)
		p.list = admitIPPool(was, o)
	case *corev1.Pod:
		was, _ := old.(*corev1.Pod)
		c.admitPod(was, o, p)
	case *corev1.Namespace:
		if o.Labels == nil {
			o.Labels = map[string]string{}
		}
		o.Labels[corev1.LabelMetadataName] = o.Name
		if o.Status.Phase == "" {
			o.Status.Phase = corev1.NamespaceActive
		}
	case *networkingv1.NetworkPolicy:
		admitPolicy(&o.Spec, p)
	case *policyv1beta1.ClusterNetworkPolicy:
		return checkClusterPolicy(o).rejections.list
	case *networkingv1.ServiceCIDR:
		was, _ := old.(*networkingv1.ServiceCIDR)
		c.admitServiceCIDR(was, o, p)
	case *corev1.Node:
		validateNode(o, p)
		if was, ok := old.(*corev1.Node); ok {
			admitPodCIDRs(was, o, p)
		}
	case *discoveryv1.EndpointSlice:
		was, _ := old.(*discoveryv1.EndpointSlice)
		admitSlice(was, o, p)
	case *legacyEndpoints:
		admitEndpoints(o, p)
	case *appsv1.Deployment:
		o.Spec.Replicas = new(ptr.Deref(o.Spec.Replicas, 1))
		admitWorkload(p, o.Spec.Replicas, o.Spec.Selector, &o.Spec.Template)
		admitDeploymentStrategy(p, &o.Spec.Strategy)
		if was, ok := old.(*appsv1.Deployment); ok {
			validateImmutable(p, "spec.selector", was.Spec.Selector, o.Spec.Selector)
		}
	case *appsv1.ReplicaSet:
		o.Spec.Replicas = new(ptr.Deref(o.Spec.Replicas, 1))
		admitWorkload(p, o.Spec.Replicas, o.Spec.Selector, &o.Spec.Template)
		if was, ok := old.(*appsv1.ReplicaSet); ok {
			validateImmutable(p, "spec.selector", was.Spec.Selector, o.Spec.Selector)
		}
	case *appsv1.StatefulSet:
		o.Spec.Replicas = new(ptr.Deref(o.Spec.Replicas, 1))
		admitWorkload(p, o.Spec.Replicas, o.Spec.Selector, &o.Spec.Template)
		admitStatefulSetStrategy(p, &o.Spec)
		if was, ok := old.(*appsv1.StatefulSet); ok {
			validateImmutable(p, "spec.selector", was.Spec.Selector, o.Spec.Selector)
			validateImmutable(p, "spec.serviceName", was.Spec.ServiceName, o.Spec.ServiceName)
		}
	case *batchv1.Job:
		admitJob(p, &o.Spec)
	case *appsv1.DaemonSet:
		admitWorkload(p, nil, o.Spec.Selector, &o.Spec.Template)
		admitDaemonSetStrategy(p, &o.Spec.UpdateStrategy)
		if was, ok := old.(*appsv1.DaemonSet); ok {
			rejectDaemonSetSurge(p, was, o)
			validateImmutable(p, "spec.selector", was.Spec.Selector, o.Spec.Selector)
		}
	}
	if c.imitatesWebhooks {
		return append(p.list, c.webhookProblems(old, o)...)
	}
	return p.list
}

// validateStatus validates some status fields of a Service, Pod, Node or Egress, mainly IP addresses. It accepts any
// status for other kinds.
func validateStatus(o object) []Problem {
	p := &problems{}
	switch o := o.(type) {
	case *corev1.Service:
		validateLoadBalancerStatus(o, p)
	case *corev1.Pod:
		for i, ip := range o.Status.PodIPs {
			parseIP(p, fmt.Sprintf("status.podIPs[%d].ip", i), ip.IP)
		}
	case *corev1.Node:
		validateNode(o, p)
	case *v1beta1.Egress:
		if o.Status.EgressIP != "" {
			parseIP(p, "status.egressIP", o.Status.EgressIP)
		}
		for i, ip := range o.Status.EgressIPs {
			parseIP(p, fmt.Sprintf("status.egressIPs[%d]", i), ip)
		}
		for i, cond := range o.Status.Conditions {
			oneOf(p, fmt.Sprintf("status.conditions[%d].status", i), cond.Status, corev1.ConditionTrue,
				corev1.ConditionFalse,
				corev1.ConditionUnknown)
		}
	}
	return p.list
}

func validateImmutable(p *problems, field string, was, is any) {
	if !apiequality.Semantic.DeepEqual(was, is) {
		p.addf(field, "cannot be changed")
	}
}

func validateSelector(p *problems, path string, selector map[string]string) {
	p.addFieldErrors(metav1validation.ValidateLabels(selector, field.NewPath(path)))
}

func validateLabelSelector(p *problems, path string, s *metav1.LabelSelector) {
	p.addFieldErrors(metav1validation.ValidateLabelSelector(s, metav1validation.LabelSelectorValidationOptions{},
		field.NewPath(path)))
}

// admitPod defaults and validates a Pod. An update may only change the images in the spec, or bind the Pod. Kubernetes
// allows a few more changes, which do not matter to the simulation.
func (c *Cluster) admitPod(old, pod *corev1.Pod, p *problems) {
	if old != nil && pod.Spec.NodeName == "" {
		pod.Spec.NodeName = old.Spec.NodeName
	}
	defaultPod(pod)
	validatePodSpec(p, "spec", &pod.Spec)
	p.list = append(p.list, LifeProblems("metadata", pod.Annotations)...)
	p.list = append(p.list, validateStatus(pod)...)
	if old == nil || len(p.list) > 0 {
		return
	}
	was := old.Spec.DeepCopy()
	is := pod.Spec.DeepCopy()
	for _, s := range []*corev1.PodSpec{was, is} {
		for i := range s.Containers {
			s.Containers[i].Image = ""
		}
		for i := range s.InitContainers {
			s.InitContainers[i].Image = ""
		}
	}
	if was.NodeName == "" {
		was.NodeName = is.NodeName // binding an unbound Pod is allowed
	}
	if !apiequality.Semantic.DeepEqual(was, is) {
		p.addf("spec", "cannot be changed, apart from the containers' images; delete the Pod first")
	}
}

// maxPorts limits the number of ports of a Service or a Pod. Kubernetes has the same limit for an EndpointSlice.
const maxPorts = 20_000

func tooManyPorts(p *problems, field string, n int) bool {
	if n > maxPorts {
		p.addf(field, "found %d ports, allowed: at most %d", n, maxPorts)
	}
	return n > maxPorts
}

func validatePodSpec(p *problems, path string, s *corev1.PodSpec) {
	if len(s.Containers) == 0 {
		p.addf(path+".containers", "is required: found no container")
	}
	validateSelector(p, path+".nodeSelector", s.NodeSelector)
	names := map[string]bool{}
	hostPorts := map[string]bool{}
	ports := 0
	for _, list := range []struct {
		field      string
		containers []corev1.Container
	}{{"initContainers", s.InitContainers}, {"containers", s.Containers}} {
		for i := range list.containers {
			container := &list.containers[i]
			portNames := map[string]bool{}
			at := func(f string) string { return fmt.Sprintf("%s.%s[%d].%s", path, list.field, i, f) }
			switch {
			case container.Name == "":
				p.addf(at("name"), "is required")
			case len(validation.IsDNS1123Label(container.Name)) > 0:
				p.invalid(at("name"), container.Name, "lower case letters, digits and -")
			case names[container.Name]:
				p.addf(at("name"), "found %q twice", container.Name)
			}
			names[container.Name] = true
			if container.Image == "" {
				p.addf(at("image"), "is required")
			}
			ports += len(container.Ports)
			if tooManyPorts(p, at("ports"), ports) {
				return
			}
			for j, port := range container.Ports {
				at := func(f string) string { return fmt.Sprintf("%s.%s[%d].ports[%d].%s", path, list.field, i, j, f) }
				if port.ContainerPort < 1 || port.ContainerPort > 65535 {
					p.invalid(at("containerPort"), port.ContainerPort, "1 to 65535")
				}
				oneOf(p, at("protocol"), port.Protocol, corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP)
				if port.HostPort != 0 && list.field == "containers" {
					key := fmt.Sprintf("%s/%s/%d", port.Protocol, port.HostIP, port.HostPort)
					switch {
					case port.HostPort < 0 || port.HostPort > 65535:
						p.invalid(at("hostPort"), port.HostPort, "1 to 65535")
					case s.HostNetwork && port.HostPort != port.ContainerPort:
						p.invalid(at("hostPort"), port.HostPort, "%d, the containerPort, as hostNetwork is true",
							port.ContainerPort)
					case hostPorts[key]:
						p.addf(at("hostPort"), "found %d/%s twice", port.HostPort, port.Protocol)
					}
					hostPorts[key] = true
				}
				if port.Name != "" {
					if len(validation.IsValidPortName(port.Name)) > 0 {
						p.invalid(at("name"), port.Name, "at most 15 lower case letters, digits and -, with a letter")
					}
					if portNames[port.Name] {
						p.addf(at("name"), "found %q twice", port.Name)
					}
					portNames[port.Name] = true
				}
			}
		}
	}
}

// MaxReplicas is the most replicas that a simulated workload may have.
const MaxReplicas = 10_000

// admitWorkload defaults and validates the fields that workloads share: replicas, selector and Pod template.
func admitWorkload(p *problems, replicas *int32, selector *metav1.LabelSelector, template *corev1.PodTemplateSpec) {
	if replicas != nil && (*replicas < 0 || *replicas > MaxReplicas) {
		p.invalid("spec.replicas", *replicas, "0 to %d", MaxReplicas)
	}
	defaultPodSpec(&template.Spec)
	validatePodSpec(p, "spec.template.spec", &template.Spec)
	p.list = append(p.list, LifeProblems("spec.template.metadata", template.Annotations)...)
	labelsPath := field.NewPath("spec", "template", "metadata", "labels")
	p.addFieldErrors(metav1validation.ValidateLabels(template.Labels, labelsPath))
	if selector == nil || len(selector.MatchLabels)+len(selector.MatchExpressions) == 0 {
		p.addf("spec.selector", "is required, and may not be empty")
		return
	}
	validateLabelSelector(p, "spec.selector", selector)
	if s, err := metav1.LabelSelectorAsSelector(selector); err == nil && !s.Matches(labels.Set(template.Labels)) {
		p.addf("spec.template.metadata.labels", "found %v, which spec.selector (%s) does not select", template.Labels,
			s)
	}
}

func validateNode(n *corev1.Node, p *problems) {
	for i, cidr := range n.Spec.PodCIDRs {
		if _, err := netip.ParsePrefix(cidr); err != nil {
			p.invalid(fmt.Sprintf("spec.podCIDRs[%d]", i), cidr, "a network as 10.10.1.0/24")
		}
	}
	for i, a := range n.Status.Addresses {
		if a.Type == corev1.NodeInternalIP || a.Type == corev1.NodeExternalIP {
			parseIP(p, fmt.Sprintf("status.addresses[%d].address", i), a.Address)
		}
	}
}

// admitPodCIDRs rejects a Node update that changes Pod CIDRs which are already set. It uses the API server's error
// text. If the update omits the Pod CIDRs, the old values are kept.
func admitPodCIDRs(old, n *corev1.Node, p *problems) {
	if len(n.Spec.PodCIDRs) == 0 && n.Spec.PodCIDR == "" {
		// An update that omits the CIDRs, such as a kubelet's, keeps the old values.
		n.Spec.PodCIDR, n.Spec.PodCIDRs = old.Spec.PodCIDR, slices.Clone(old.Spec.PodCIDRs)
		return
	}
	cidrChanged := old.Spec.PodCIDR != "" && old.Spec.PodCIDR != n.Spec.PodCIDR
	cidrsChanged := len(old.Spec.PodCIDRs) > 0 && !slices.Equal(old.Spec.PodCIDRs, n.Spec.PodCIDRs)
	if cidrChanged || cidrsChanged {
		const format = "Forbidden: node updates may not change podCIDR except from \"\" to valid: found %v, it is %v"
		p.addf("spec.podCIDR", format, n.Spec.PodCIDRs, old.Spec.PodCIDRs)
	}
}
