package recording

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/internal/agent/flowrecord"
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

// hasLabels reports whether the labels of a Pod are known. They are not if Cilium does not manage the Pod, or does not
// have its identity yet.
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

// These ranks order the descriptions of an endpoint from least to most informative. A node appears as "host" in its own
// flows, and as "remote-node" in the flows of other nodes.
const (
	rankNothing = iota
	rankWorld
	rankOwnHost
	rankRemoteNode
	rankLabels
	rankPod
	rankLocalPod
)

// rank returns how informative e is. If flows describe the same endpoint differently, the highest rank wins.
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

// rememberPod merges e into h.pods, which keeps the most complete description of each Pod. It returns an error if the
// Pod's names or labels are invalid.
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

// workload returns the workload of a Pod, with its Kubernetes labels.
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

// ownerByName guesses the workload of a Pod from the suffixes that Kubernetes adds to Pod names. kind is empty if the
// suffix fits several kinds. A name without such a suffix gives the kind "Pod".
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

// end converts one side of a conversation to a seen.End, and records the workload of a Pod whose labels are known.
// Hubble does not report which node has an address, so a node's address is also used as its name.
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
