// Package table formats Kubernetes objects and Events as tables, like kubectl get -o wide. Start reading at Objects.
package table

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/addresses/addresshealth"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/lib/escape"
	"towtank/sim/kube"
)

// columns defines the table columns that follow NAMESPACE and NAME for one Kubernetes kind. It holds their
// tab-separated headings, and a function that returns the cells of an object.
type columns struct {
	heading string
	row     func(runtime.Object) []any
}

// columnsFor builds the column definition for objects of type T from the headings and a typed row function. The
// resulting row function panics for other types. That cannot happen, because a list from the API has only one kind.
func columnsFor[T runtime.Object](heading string, row func(T) []any) columns {
	return columns{heading, func(o runtime.Object) []any { return row(o.(T)) }}
}

var columnsByKind = map[kube.Kind]columns{
	kube.KindPod:           columnsFor("READY\tSTATUS\tIP\tNODE\tLABELS", podRow),
	kube.KindService:       columnsFor("TYPE\tCLUSTER-IP\tEXTERNAL-IP\tPORT(S)\tSELECTOR", serviceRow),
	kube.KindEndpointSlice: columnsFor("ADDRESSTYPE\tPORTS\tENDPOINTS", endpointSliceRow),
	kube.KindNode:          columnsFor("STATUS\tINTERNAL-IP\tPOD-CIDR\tLABELS", nodeRow),
	kube.KindEgress:        columnsFor("EGRESSIP\tNODE\tMESSAGE\tPROBLEM", egressRow),
	kube.KindExternalIPPool: columnsFor("TOTAL\tUSED", func(p *v1beta1.ExternalIPPool) []any {
		return []any{p.Status.Usage.Total, p.Status.Usage.Used}
	}),
	kube.KindIPPool: columnsFor("TOTAL\tUSED", func(p *v1beta1.IPPool) []any {
		return []any{p.Status.Usage.Total, p.Status.Usage.Used}
	}),
	kube.KindDeployment: columnsFor("READY",
		func(d *appsv1.Deployment) []any { return []any{ratio(d.Status.ReadyReplicas, d.Status.Replicas)} }),
	kube.KindReplicaSet: columnsFor("READY",
		func(r *appsv1.ReplicaSet) []any { return []any{ratio(r.Status.ReadyReplicas, r.Status.Replicas)} }),
	kube.KindStatefulSet: columnsFor("READY",
		func(s *appsv1.StatefulSet) []any { return []any{ratio(s.Status.ReadyReplicas, s.Status.Replicas)} }),
	kube.KindDaemonSet: columnsFor("READY", func(d *appsv1.DaemonSet) []any {
		return []any{ratio(d.Status.NumberReady, d.Status.DesiredNumberScheduled)}
	}),
}

// Objects formats Kubernetes objects as a table like the output of kubectl get, with one row for each object. All
// objects must be of the given kind. For an empty list, it returns the constant Empty.
func Objects(kind kube.Kind, list []runtime.Object) string {
	if len(list) == 0 {
		return Empty
	}
	c, known := columnsByKind[kind]
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	if kind.Namespaced() {
		fmt.Fprint(w, "NAMESPACE\t")
	}
	fmt.Fprintln(w, strings.TrimSuffix("NAME\t"+c.heading, "\t"))
	for _, o := range list {
		m, err := meta.Accessor(o)
		if err != nil {
			continue // the API has no object without metadata
		}
		if kind.Namespaced() {
			fmt.Fprint(w, m.GetNamespace(), "\t")
		}
		fmt.Fprint(w, m.GetName())
		if known {
			for _, cell := range c.row(o) {
				text := escape.Line(fmt.Sprint(cell))
				if text == "" {
					text = "<none>"
				}
				fmt.Fprint(w, "\t", text)
			}
		}
		fmt.Fprintln(w)
	}
	w.Flush()
	return b.String()
}

// Events formats Kubernetes Events as a table with one row for each Event. For an empty list, it returns the constant
// Empty.
func Events(list []kube.RecordedEvent) string {
	if len(list) == 0 {
		return Empty
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "LAST SEEN\tCOUNT\tTYPE\tREASON\tOBJECT\tSOURCE\tMESSAGE")
	for i := range list {
		e := &list[i]
		object := strings.ToLower(string(e.Kind)) + "/" + kube.Key(e.Kind, e.Namespace, e.Name)
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\t%s\n", e.Last.Format(time.TimeOnly), e.Count, e.Type, e.Reason, object,
			e.Source, escape.Line(e.Message))
	}
	w.Flush()
	return b.String()
}

func ratio(ready, all int32) string { return fmt.Sprintf("%d/%d", ready, all) }

func podRow(p *corev1.Pod) []any {
	ready := int32(0)
	if hasTrueCondition(p.Status.Conditions, corev1.PodReady) {
		ready = int32(len(p.Spec.Containers))
	}
	status := string(p.Status.Phase)
	if p.DeletionTimestamp != nil {
		status = "Terminating"
	}
	readyColumn := ratio(ready, int32(len(p.Spec.Containers)))
	return []any{readyColumn, status, p.Status.PodIP, p.Spec.NodeName, formatLabels(p.Labels)}
}

func hasTrueCondition(list []corev1.PodCondition, t corev1.PodConditionType) bool {
	return slices.ContainsFunc(list, func(c corev1.PodCondition) bool {
		return c.Type == t && c.Status == corev1.ConditionTrue
	})
}

func formatLabels(m map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, k+"="+m[k])
	}
	return strings.Join(out, ",")
}

func serviceRow(s *corev1.Service) []any {
	external := slices.Clone(s.Spec.ExternalIPs)
	for _, in := range s.Status.LoadBalancer.Ingress {
		external = append(external, in.IP)
	}
	var ports []string
	for _, p := range s.Spec.Ports {
		text := fmt.Sprint(p.Port)
		if p.NodePort != 0 {
			text += fmt.Sprint(":", p.NodePort)
		}
		ports = append(ports, text+"/"+string(p.Protocol))
	}
	return []any{s.Spec.Type, strings.Join(s.Spec.ClusterIPs, ","), strings.Join(external, ","),
		strings.Join(ports, ","), formatLabels(s.Spec.Selector)}
}

func endpointSliceRow(s *discoveryv1.EndpointSlice) []any {
	var ports, endpoints []string
	for _, p := range s.Ports {
		if p.Port != nil {
			ports = append(ports, fmt.Sprint(*p.Port))
		}
	}
	for _, e := range s.Endpoints {
		text := strings.Join(e.Addresses, ",")
		if e.Conditions.Ready != nil && !*e.Conditions.Ready {
			text += " (not ready)"
		}
		endpoints = append(endpoints, text)
	}
	return []any{s.AddressType, strings.Join(ports, ","), abbreviate(endpoints)}
}

// abbreviate joins the first three items of list and counts the rest, as kubectl does.
func abbreviate(list []string) string {
	const maxShown = 3
	if len(list) <= maxShown {
		return strings.Join(list, ",")
	}
	return fmt.Sprintf("%s + %d more...", strings.Join(list[:maxShown], ","), len(list)-maxShown)
}

func nodeRow(n *corev1.Node) []any {
	status := "NotReady"
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue {
			status = "Ready"
		}
	}
	if n.Spec.Unschedulable {
		status += ",SchedulingDisabled"
	}
	var ips []string
	for _, a := range n.Status.Addresses {
		if a.Type == corev1.NodeInternalIP {
			ips = append(ips, a.Address)
		}
	}
	return []any{status, strings.Join(ips, ","), strings.Join(n.Spec.PodCIDRs, ","), formatLabels(n.Labels)}
}

// egressRow returns the cells of an Egress. The last one is the column PROBLEM, which the CRD also defines for kubectl.
func egressRow(e *v1beta1.Egress) []any {
	message := ""
	for _, c := range e.Status.Conditions {
		if c.Status != corev1.ConditionTrue || c.Warning != "" {
			message = c.Message
		}
	}
	return []any{strings.Join(e.IPs(), ","), strings.Join(e.Status.Holders(), ","), message, egressProblem(e)}
}

// egressProblem returns the reason why the address of an Egress may not work, or else the reason why it is unused.
func egressProblem(e *v1beta1.Egress) string {
	unused := ""
	for _, c := range e.Status.Conditions {
		if c.Type == v1beta1.Unused {
			unused = c.Reason
		}
	}
	return cmp.Or(addresshealth.Of(e).Reason, unused)
}

// Empty is the text that Objects and Events return for an empty list.
const Empty = "No resources found\n"
