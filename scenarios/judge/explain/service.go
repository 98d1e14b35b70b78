package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/services/serviceproxy"
	"towtank/lib/spelling"
	"towtank/scenarios/judge/failure"
	"towtank/sim/kube"
	"towtank/sim/underlay"
)

// serviceAt returns the Service and the Service port to which the connection was sent, by NodePort or by one of the
// Service's IPs. The port is nil if the Service has the IP but no such port. Both are nil if no Service matches.
func (c *Cluster) serviceAt(x Connection) (*corev1.Service, *corev1.ServicePort) {
	for _, svc := range list[corev1.Service](c.Objects, kube.KindService) {
		for i := range svc.Spec.Ports {
			if p := &svc.Spec.Ports[i]; p.NodePort != 0 && uint16(p.NodePort) == x.To.Port() &&
				protocolOrTCP(p.Protocol) == x.Proto && c.isNodeIP(x.To.Addr()) {
				return svc, p
			}
		}
		if !slices.ContainsFunc(serviceIPs(svc), func(ip string) bool { return equalsIP(ip, x.To.Addr()) }) {
			continue
		}
		for i := range svc.Spec.Ports {
			if p := &svc.Spec.Ports[i]; uint16(p.Port) == x.To.Port() && protocolOrTCP(p.Protocol) == x.Proto {
				return svc, p
			}
		}
		return svc, nil
	}
	return nil, nil
}

// serviceIPs returns the ClusterIPs, external IPs and load-balancer IPs of svc.
func serviceIPs(svc *corev1.Service) []string {
	out := slices.Concat(svc.Spec.ClusterIPs, svc.Spec.ExternalIPs)
	for _, in := range svc.Status.LoadBalancer.Ingress {
		out = append(out, in.IP)
	}
	return out
}

func (c *Cluster) isNodeIP(ip netip.Addr) bool {
	return slices.ContainsFunc(list[corev1.Node](c.Objects, kube.KindNode), func(n *corev1.Node) bool {
		return slices.ContainsFunc(underlay.Addresses(n), func(a corev1.NodeAddress) bool {
			return equalsIP(a.Address, ip)
		})
	})
}

// isNodeReady reports whether the Node with the given name has the condition Ready=True.
func (c *Cluster) isNodeReady(node string) bool {
	return slices.ContainsFunc(list[corev1.Node](c.Objects, kube.KindNode), func(n *corev1.Node) bool {
		return n.Name == node && slices.ContainsFunc(n.Status.Conditions, func(k corev1.NodeCondition) bool {
			return k.Type == corev1.NodeReady && k.Status == corev1.ConditionTrue
		})
	})
}

func family(ip netip.Addr) corev1.IPFamily {
	if ip.Is6() {
		return corev1.IPv6Protocol
	}
	return corev1.IPv4Protocol
}

func protocolOrTCP(p corev1.Protocol) corev1.Protocol {
	if p == "" {
		return corev1.ProtocolTCP
	}
	return p
}

// explainService looks in a Service's configuration and endpoints for the cause of a connection's unexpected outcome.
// port is the Service port to which the client connected, or nil if the Service has no such port. The result is zero if
// no cause is found, and always for ICMP.
func (c *Cluster) explainService(svc *corev1.Service, port *corev1.ServicePort, x Connection) failure.Reason {
	what := "Service " + objectKey(svc)
	if x.Proto == "" {
		return failure.Reason{}
	}
	if port == nil {
		return failure.NoServicePort.Of(svc.Name).Textf(
			"%s has no port %d/%s; it has %s", what, x.To.Port(), x.Proto, formatPorts(svc))
	}
	if f := svc.Spec.IPFamilies; len(f) > 0 && !slices.Contains(f, family(x.To.Addr())) {
		return failure.WrongFamily.Of(svc.Name).Textf(
			"%s has no %s: its ipFamilies are %v", what, family(x.To.Addr()), f)
	}
	if proxy := c.proxyOf(svc).Proxy; !x.Answered && (proxy == serviceproxy.Other || proxy == serviceproxy.None) {
		return c.explainSkipped(svc)
	}
	if c.LacksKubeProxy && !x.Answered && c.needsProxyAll(svc, x) {
		return c.WhyUnserved(x)
	}
	if r := svc.Spec.LoadBalancerSourceRanges; len(r) > 0 && !x.Answered &&
		slices.ContainsFunc(svc.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return equalsIP(in.IP, x.To.Addr()) }) && !inAnyCIDR(r, x.Addr) {
		return failure.OutsideSourceRanges.Of(svc.Name).Textf(
			"%s is not in loadBalancerSourceRanges of %s: %s", x.Addr, what, strings.Join(r, ", "))
	}
	ready := c.usableEndpointNodes(svc, port, x.To.Addr().Is6())
	if len(ready) == 0 {
		why := c.WithoutEndpoint(svc, port)
		return failure.NoEndpoint.Of(svc.Name, why.Cause).Textf("%s has no ready endpoint: %s", what, why.Text)
	}
	if x.Answered {
		return c.whyNotBackend(svc, x.Wanted)
	}
	policy := ""
	switch {
	case slices.ContainsFunc(svc.Spec.ClusterIPs, func(ip string) bool { return equalsIP(ip, x.To.Addr()) }):
		if p := svc.Spec.InternalTrafficPolicy; p != nil && *p == corev1.ServiceInternalTrafficPolicyLocal {
			policy = "internalTrafficPolicy"
		}
	case svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal:
		policy = "externalTrafficPolicy"
	}
	if policy != "" && x.Node != "" && !slices.Contains(ready, x.Node) {
		slices.Sort(ready)
		ready = slices.Compact(ready)
		if len(ready) > 5 {
			ready = append(ready[:4], fmt.Sprintf("and %d more", len(ready)-4))
		}
		return failure.NoLocalEndpoint.Of(svc.Name, policy).Textf(
			"%s has %s: Local, and %s has no endpoint of its own; the endpoints are on %s",
			what, policy, x.Node, strings.Join(ready, ", "))
	}
	return failure.Reason{}
}

func (c *Cluster) proxyOf(svc *corev1.Service) serviceproxy.Decision {
	return serviceproxy.Decide(&c.Settings, svc)
}

// explainSkipped explains that the agents do not serve the Service.
func (c *Cluster) explainSkipped(svc *corev1.Service) failure.Reason {
	return failure.SkippedService.Of(svc.Name).Textf(
		"the agents skip Service %s, because it %s", objectKey(svc), c.proxyOf(svc))
}

// WhyUnserved explains that nothing serves the connection x in a cluster with neither proxyAll nor kube-proxy. It
// returns no reason if the connection needs neither.
func (c *Cluster) WhyUnserved(x Connection) failure.Reason {
	svc, port := c.serviceAt(x)
	if port == nil || !c.needsProxyAll(svc, x) {
		return failure.Reason{}
	}
	return failure.NoKubeProxy.Of(svc.Name).Textf(
		"the agents leave this connection to Service %s to kube-proxy, which does not run here. "+
			`Add "option proxyAll=true" to a scenario, or tank.With("proxyAll=true") to a Go test`, objectKey(svc))
}

// needsProxyAll reports whether agents serve the connection x to svc only with the setting proxyAll. Without it, they
// serve only ClusterIPs, and load-balancer IPs for clients in the Pod network.
func (c *Cluster) needsProxyAll(svc *corev1.Service, x Connection) bool {
	isTarget := func(ip string) bool { return equalsIP(ip, x.To.Addr()) }
	if slices.ContainsFunc(svc.Spec.ClusterIPs, isTarget) {
		return false
	}
	client := c.pod(x.From)
	toExternalIP := slices.ContainsFunc(svc.Spec.ExternalIPs, isTarget)
	return client == nil || client.Spec.HostNetwork || toExternalIP || c.isNodeIP(x.To.Addr())
}

// pod returns the Pod whose NAMESPACE/NAME is key, or nil.
func (c *Cluster) pod(key string) *corev1.Pod {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if objectKey(pod) == key {
			return pod
		}
	}
	return nil
}

// whyNotBackend explains why a Pod that was expected to answer is not a ready endpoint of the Service: the Pod does not
// exist, is not selected, or is not ready. expectedPods lists the Pods to check, as NAMESPACE/NAME. The result is zero
// if none of them has such a problem.
func (c *Cluster) whyNotBackend(svc *corev1.Service, expectedPods []string) failure.Reason {
	for _, key := range slices.Sorted(slices.Values(expectedPods)) {
		pod := c.pod(key)
		if pod == nil {
			return failure.NoPod.Of(key).Textf("Pod %s does not exist", key)
		}
		if !labels.SelectorFromSet(svc.Spec.Selector).Matches(labels.Set(pod.Labels)) ||
			pod.Namespace != svc.Namespace {
			return failure.SelectorMismatch.Of(svc.Name, key).Textf(
				"Service %s does not select Pod %s", objectKey(svc), objectKey(pod))
		}
		if why := c.Unready(pod); why.Found() {
			return why.Cause.Textf("Pod %s %s", objectKey(pod), why.Text)
		}
	}
	return failure.Reason{}
}

func formatPorts(svc *corev1.Service) string {
	var out []string
	for _, p := range svc.Spec.Ports {
		text := fmt.Sprintf("%d/%s", p.Port, protocolOrTCP(p.Protocol))
		if p.Name != "" {
			text += " (" + p.Name + ")"
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

func inAnyCIDR(ranges []string, ip netip.Addr) bool {
	return slices.ContainsFunc(ranges, func(t string) bool {
		p, err := netip.ParsePrefix(strings.TrimSpace(t))
		return err == nil && p.Contains(ip)
	})
}

// usableEndpointNodes returns the node name of every ready or serving endpoint of a Service port in one IP family. A
// node appears once for each of its endpoints.
func (c *Cluster) usableEndpointNodes(svc *corev1.Service, port *corev1.ServicePort, v6 bool) []string {
	var out []string
	for _, s := range list[discoveryv1.EndpointSlice](c.Objects, kube.KindEndpointSlice) {
		if s.Namespace != svc.Namespace || s.Labels[discoveryv1.LabelServiceName] != svc.Name ||
			(s.AddressType == discoveryv1.AddressTypeIPv6) != v6 ||
			!slices.ContainsFunc(s.Ports, func(p discoveryv1.EndpointPort) bool {
				return p.Port != nil && deref(p.Name) == port.Name &&
					protocolOrTCP(deref(p.Protocol)) == protocolOrTCP(port.Protocol)
			}) {
			continue
		}
		for _, e := range s.Endpoints {
			ready := e.Conditions.Ready == nil || *e.Conditions.Ready
			serving := deref(e.Conditions.Serving) || (e.Conditions.Serving == nil && deref(e.Conditions.Terminating))
			if ready || serving {
				out = append(out, deref(e.NodeName))
			}
		}
	}
	return out
}

func deref[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// WithoutEndpoint explains why the given port of svc has no ready endpoint.
func (c *Cluster) WithoutEndpoint(svc *corev1.Service, port *corev1.ServicePort) failure.Reason {
	if len(svc.Spec.Selector) == 0 {
		return failure.NoSelector.Of().Textf(
			"it has no selector, and no EndpointSlice has a ready endpoint for this port")
	}
	selector := labels.SelectorFromSet(svc.Spec.Selector)
	var selected, others []*corev1.Pod
	elsewhere := ""
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		switch {
		case pod.Namespace != svc.Namespace && elsewhere == "" && selector.Matches(labels.Set(pod.Labels)):
			elsewhere = fmt.Sprintf(
				" of Namespace %s; it would match %s, and a Service leads to Pods of its own Namespace only",
				svc.Namespace, objectKey(pod))
		case pod.Namespace != svc.Namespace:
		case selector.Matches(labels.Set(pod.Labels)):
			selected = append(selected, pod)
		default:
			others = append(others, pod)
		}
	}
	if len(selected) == 0 && elsewhere != "" {
		return failure.WrongNamespace.Of(selector).Textf("selector %s matches no Pod%s", selector, elsewhere)
	}
	if len(selected) == 0 {
		hint := closestLabelHint(svc.Spec.Selector, others)
		return failure.SelectorMismatch.Of(selector, hint.Cause).Textf(
			"selector %s matches no Pod%s", selector, hint.Text)
	}
	for _, pod := range selected {
		if !c.Unready(pod).Found() && port.TargetPort.StrVal != "" {
			return failure.NoNamedPort.Of(port.TargetPort.StrVal).Textf(
				"targetPort is %q, and %s has no container port of that name%s", port.TargetPort.StrVal,
				objectKey(pod), portNamesHint(pod))
		}
	}
	var why []string
	var causes []failure.Cause
	for _, pod := range selected[:min(len(selected), 3)] {
		if u := c.Unready(pod); u.Found() {
			why = append(why, objectKey(pod)+" "+u.Text)
			causes = append(causes, u.Cause)
		}
	}
	if more := len(selected) - 3; more > 0 && len(why) > 0 {
		why = append(why, fmt.Sprintf("and %d more", more))
	}
	if len(why) == 0 {
		return failure.StaleEndpointSlices.Of().Textf("its EndpointSlices do not have the Pods that it selects yet")
	}
	return causes[0].Textf("%s", strings.Join(why, ", "))
}

// closestLabelHint suggests a possible typo when a selector matches nothing. It searches the labels of the given
// objects for the label that is most similar to the selector: the same key with another value, or a similarly spelled
// key. It returns a sentence suffix such as "; default/a has app=wbe", or no reason if no label is similar.
func closestLabelHint[T metav1.Object](selector map[string]string, objects []T) failure.Reason {
	best := 1 << 10
	var hint failure.Reason
	seen := map[[2]string]bool{} // if several objects have a label, name only the first
	missed := func(o T) (n int) {
		for key, want := range selector {
			if v, ok := o.GetLabels()[key]; !ok || v != want {
				n++
			}
		}
		return n
	}
	fewest := len(selector)
	for _, o := range objects {
		fewest = min(fewest, missed(o))
	}
	for _, o := range objects {
		if missed(o) > fewest {
			continue
		}
		//determinism:ignore the smallest distance wins, and the smallest text among equal distances
		for k, v := range o.GetLabels() {
			if seen[[2]string{k, v}] {
				continue
			}
			seen[[2]string{k, v}] = true
			for key, want := range selector { //determinism:ignore the same
				d := spelling.Distance(key+"="+want, k+"="+v)
				unrelated := k != key && d > 3
				alreadyMatches := d == 0 && fewest > 0
				if unrelated || alreadyMatches || d > best {
					continue
				}
				if t := fmt.Sprintf("; %s has %s=%s", objectKey(o), k, v); d < best || (d == best && t < hint.Text) {
					best = d
					hint = failure.Reason{Cause: failure.SelectorMismatch.Of(k, v), Text: t}
				}
			}
		}
	}
	return hint
}

func portNamesHint(pod *corev1.Pod) string {
	var out []string
	for _, p := range kube.ServedPorts(pod) {
		if p.Name != "" {
			out = append(out, p.Name)
		}
	}
	if len(out) == 0 {
		return ""
	}
	return "; it has " + strings.Join(out, ", ")
}

// Unready explains why pod cannot be a ready endpoint, in a phrase that follows the Pod's name, such as "is being
// deleted". It returns no reason if the Pod is ready.
func (c *Cluster) Unready(pod *corev1.Pod) failure.Reason {
	switch {
	case pod.DeletionTimestamp != nil:
		return failure.PodDeleted.Of(pod.Name).Textf("is being deleted")
	case pod.Status.Phase == corev1.PodFailed || pod.Status.Phase == corev1.PodSucceeded:
		return failure.PodEnded.Of(pod.Name).Textf("has ended")
	case pod.Spec.NodeName == "" && len(pod.Spec.SchedulingGates) > 0:
		return failure.PodUnscheduled.Of(pod.Name, pod.Spec.SchedulingGates).Textf("waits for a node")
	case pod.Spec.NodeName == "" && schedulerMessage(pod) != "":
		return failure.PodUnscheduled.Of(pod.Name, schedulerMessage(pod)).Textf(
			"is on no node: %s", schedulerMessage(pod))
	case pod.Spec.NodeName == "" && len(pod.Spec.NodeSelector) > 0:
		return failure.PodUnscheduled.Of(pod.Name, pod.Spec.NodeSelector).Textf(
			"is on no node: none that is ready has the label %s of its nodeSelector",
			labels.FormatLabels(pod.Spec.NodeSelector))
	case pod.Spec.NodeName == "" && pod.Spec.Affinity != nil && pod.Spec.Affinity.NodeAffinity != nil:
		return failure.PodUnscheduled.Of(pod.Name, pod.Spec.Affinity.NodeAffinity).Textf(
			"is on no node: none that is ready fits its nodeAffinity")
	case pod.Spec.NodeName == "":
		return failure.PodUnscheduled.Of(pod.Name).Textf("is on no node")
	case pod.Status.PodIP == "":
		why := c.lastWarning(kube.KindPod, pod)
		// Only the message of the Event distinguishes the errors of a sandbox.
		cause := failure.NoAddress.Of(pod.Name, why, c.isNodeReady(pod.Spec.NodeName))
		if why == "" && !c.isNodeReady(pod.Spec.NodeName) {
			why = ": node " + pod.Spec.NodeName + " is not ready"
		}
		return cause.Textf("has no address yet%s", why)
	}
	for _, c := range pod.Status.Conditions {
		if c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue {
			return failure.Reason{}
		}
	}
	return failure.PodNotReady.Of(pod.Name).Textf("is not ready")
}

// schedulerMessage returns the message of the Pod's PodScheduled condition, which explains why no node fits the Pod.
// The result is "" if the condition is missing or has no message, as when the Pod's selectors match no node.
func schedulerMessage(pod *corev1.Pod) string {
	for _, c := range pod.Status.Conditions {
		if c.Type == corev1.PodScheduled {
			return c.Message
		}
	}
	return ""
}

// lastWarning returns ": " and the message of the latest Warning Event about o, or "" if there is none.
func (c *Cluster) lastWarning(kind kube.Kind, o metav1.Object) string {
	why := ""
	last := time.Time{}
	for _, e := range c.Objects.Events(kind, o.GetNamespace(), o.GetName()) {
		if e.Type == corev1.EventTypeWarning && !e.Last.Before(last) {
			why = ": " + e.Message
			last = e.Last
		}
	}
	return why
}

// NotStarted explains why pending Pods have no address. It returns one message for each distinct reason. The message
// names the first Pod with that reason, and counts the other such Pods.
func (c *Cluster) NotStarted() []string {
	var out []string
	first := map[string]string{}
	more := map[string]int{}
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if pod.Status.Phase != corev1.PodPending || pod.Status.PodIP != "" || pod.DeletionTimestamp != nil {
			continue
		}
		why := c.Unready(pod).Text
		if first[why] == "" {
			first[why] = objectKey(pod)
			out = append(out, why)
		} else {
			more[why]++
		}
	}
	for i, why := range out {
		out[i] = fmt.Sprintf("Pod %s %s", first[why], why)
		if n := more[why]; n > 0 {
			out[i] += fmt.Sprintf(". The same is true of %d other Pods", n)
		}
	}
	return out
}
