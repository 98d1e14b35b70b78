package recording

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/agent/observe/flowrecord"
)

// endpoint is how Hubble describes the source or the destination of a flow.
type endpoint struct {
	// ID is set if the endpoint is on the node that reports the flow.
	ID        int
	Identity  int
	Namespace string
	Labels    []string
	Pod       string `json:"pod_name"`
	// Workloads is often set only on the node of the Pod.
	Workloads []struct{ Name, Kind string }
}

// hasReservedLabel reports whether the endpoint has the given reserved identity of Cilium, such as "host".
func (e *endpoint) hasReservedLabel(reserved string) bool {
	return slices.Contains(e.Labels, "reserved:"+reserved)
}

// hasLabels reports whether Hubble has given the endpoint any Kubernetes labels. A Pod has none if Cilium does not
// manage it, or has not assigned its identity yet.
func (e *endpoint) hasLabels() bool {
	return slices.ContainsFunc(e.Labels, func(label string) bool { return strings.HasPrefix(label, "k8s:") })
}

const (
	namespaceLabel        = "k8s:io.kubernetes.pod.namespace="
	namespaceLabelsPrefix = "io.cilium.k8s.namespace.labels."
)

func (e *endpoint) namespace() string {
	for _, label := range e.Labels {
		if name, ok := strings.CutPrefix(label, namespaceLabel); ok {
			return cmp.Or(e.Namespace, name)
		}
	}
	return e.Namespace
}

// These constants rank Hubble's descriptions of an endpoint from least to most informative. Hubble labels a node as
// "host" in the node's own flows (rankOwnHost), and as "remote-node" in the flows of other nodes (rankRemoteNode).
const (
	rankNothing = iota
	rankWorld
	rankOwnHost
	rankRemoteNode
	rankLabels
	rankPod
	rankLocalPod
)

// rank returns how much information Hubble's description of the endpoint has, from rankNothing to rankLocalPod. If
// flows describe the same endpoint differently, the description with the highest rank is kept.
func (e *endpoint) rank() int {
	switch {
	case e.Pod != "" && e.ID != 0:
		return rankLocalPod
	case e.Pod != "":
		return rankPod
	case e.namespace() != "":
		return rankLabels
	case e.hasReservedLabel("remote-node"):
		return rankRemoteNode
	case e.hasReservedLabel("host"):
		return rankOwnHost
	case len(e.Labels) > 0:
		return rankWorld
	}
	return rankNothing
}

// rememberPod stores in h.pods what Hubble's endpoint e shows about a Pod. If e lacks the Pod's labels or workload,
// those from earlier flows are kept. An endpoint without a namespace is ignored. rememberPod returns an error if the
// Pod's workload has an invalid namespace or name.
func (h *hubbleState) rememberPod(e endpoint) error {
	key := [2]string{e.namespace(), e.Pod}
	old, known := h.pods[key]
	addsLabels := !old.hasLabels() && e.hasLabels()
	addsWorkloads := len(e.Workloads) > len(old.Workloads)
	isRedundant := known && e.Pod != "" && !addsLabels && !addsWorkloads
	if key[0] == "" || isRedundant {
		return nil
	}
	if !e.hasLabels() {
		e.Labels = old.Labels
	}
	if len(e.Workloads) == 0 {
		e.Workloads = old.Workloads
	}
	h.pods[key] = e
	if err := checkWorkload(e.workload()); err != nil {
		return fmt.Errorf("source or destination: %w", err)
	}
	return nil
}

// workload returns the workload to which the endpoint's Pod belongs, with the Kubernetes labels of the Pod and its
// namespace. If Hubble names no workload, the workload is guessed from the Pod's name, or is named after the Cilium
// identity.
func (e *endpoint) workload() flowrecord.Workload {
	w := flowrecord.Workload{
		Namespace:       e.namespace(),
		Labels:          map[string]string{},
		NamespaceLabels: map[string]string{},
	}
	for _, label := range e.Labels {
		label, ofKubernetes := strings.CutPrefix(label, "k8s:")
		key, value, _ := strings.Cut(label, "=")
		switch short, ofNamespace := strings.CutPrefix(key, namespaceLabelsPrefix); {
		case !ofKubernetes || !isLabel(short, value):
		case ofNamespace:
			w.NamespaceLabels[short] = value
		case !strings.HasPrefix(key, "io.cilium.k8s.") && !strings.HasPrefix(key, "io.kubernetes.pod."):
			w.Labels[key] = value
		}
	}
	switch {
	case len(e.Workloads) > 0:
		w.Kind, w.Name = flowrecord.Owner(e.Workloads[0].Kind, e.Workloads[0].Name, "")
	case e.Pod != "":
		w.Kind, w.Name = ownerByName(e.Pod)
	default:
		w.Kind, w.Name = "Pod", fmt.Sprint("identity-", e.Identity)
	}
	return w
}

// ownerByName guesses the kind and the name of a Pod's workload from the suffixes that Kubernetes adds to Pod names.
// The kind is "" if the suffix fits several kinds. For a Pod name without such a suffix, it returns "Pod" and the
// unchanged name.
func ownerByName(pod string) (kind, name string) {
	parts := strings.Split(pod, "-")
	is := func(fromEnd int, alphabet string, least, most int) bool {
		i := len(parts) - fromEnd
		return i > 0 && least <= len(parts[i]) && len(parts[i]) <= most && strings.Trim(parts[i], alphabet) == ""
	}
	without := func(n int) string { return strings.Join(parts[:len(parts)-n], "-") }
	const random, digits = "bcdfghjklmnpqrstvwxz2456789", "0123456789"
	switch {
	case is(1, random, 5, 5) && is(2, digits, 8, 8):
		return "CronJob", without(2)
	case is(1, random, 5, 5) && is(2, random, 6, 10):
		return "Deployment", without(2)
	case is(1, random, 5, 5):
		return "", without(1)
	}
	return "Pod", pod
}

// end converts s, the client or the server of a connection in Hubble's flows, to a flowrecord.End. If s is a Pod with
// known labels, the Pod's workload is also added to the recording. If s is a node, its address is used as the node's
// name, because Hubble does not report which node has an address.
func (r *parser) end(s *side) flowrecord.End {
	e, address := s.endpoint, s.at.Addr()
	switch {
	case e.namespace() != "":
		if e.Pod != "" {
			e = r.hubble.pods[[2]string{e.namespace(), e.Pod}]
		}
		w := e.workload()
		if e.hasLabels() {
			r.addWorkload(w)
		}
		return flowrecord.End{Namespace: w.Namespace, Kind: w.Kind, Workload: w.Name}
	case e.hasReservedLabel("host") || e.hasReservedLabel("remote-node"):
		return flowrecord.End{Address: address, Node: address.String()}
	}
	return flowrecord.End{Address: address}
}
