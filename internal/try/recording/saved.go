package recording

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/agent/observe/flowrecord"
)

// readSaved reads a file that towtank observe --save has written.
func (r *parser) readSaved(data []byte) error {
	var head struct{ Format int }
	if err := json.Unmarshal(data, &head); err != nil {
		return err
	}
	if head.Format < 1 || head.Format > flowrecord.Format {
		return fmt.Errorf("format: found %d, allowed: 1 to %d; a later format needs a later towtank", head.Format,
			flowrecord.Format)
	}
	var f struct {
		flowrecord.File
		Nodes       []json.RawMessage `json:"nodes"`
		Workloads   []json.RawMessage `json:"workloads"`
		Connections []json.RawMessage `json:"connections"`
	}
	if err := json.Unmarshal(data, &f); err != nil {
		return err
	}
	if len(f.Nodes) == 0 {
		return errors.New("nodes: found none, allowed: every node of the cluster, with how long it has recorded")
	}
	if f.Filter != "" {
		r.Gaps = append(r.Gaps, "it was saved with a filter: "+f.Filter)
	}
	r.AllNodes = true
	r.APIServer = append(r.APIServer, f.APIServer...)
	if err := decodeEach(data, "nodes", f.Nodes, r.addSavedNode); err != nil {
		return err
	}
	if err := decodeEach(data, "workloads", f.Workloads, r.addSavedWorkload); err != nil {
		return err
	}
	return decodeEach(data, "connections", f.Connections, func(c flowrecord.Count) error {
		r.Connections = append(r.Connections, c)
		return checkEdge(c.Edge)
	})
}

// decodeEach decodes each element of the JSON list entries into a T, and calls handle with the value. It stops at the
// first error, and returns it as an offsetError with the element's position in document, the JSON text that contains
// the list. listName is the name of the list in error messages.
func decodeEach[T any](document []byte, listName string, entries []json.RawMessage, handle func(T) error) error {
	offset := 0
	for i, entry := range entries {
		offset += max(0, bytes.Index(document[offset:], entry))
		var value T
		if err := json.Unmarshal(entry, &value); err != nil {
			return offsetError{offset, fmt.Errorf("%s[%d]: %w", listName, i, err)}
		}
		if err := handle(value); err != nil {
			return offsetError{offset, fmt.Errorf("%s[%d].%w", listName, i, err)}
		}
	}
	return nil
}

// addSavedNode adds to r.nodes the node n, which comes from a file that towtank observe --save wrote. If the node has
// paused its recording, it also reports that in r.Gaps.
//
// If several files have the same node, the entry with the longest recording is kept. An entry for a node whose records
// could not be read (Node.Unread) is kept only if all entries are like that.
func (r *parser) addSavedNode(n flowrecord.Node) error {
	if n.Name == "" {
		return errors.New("name: is required")
	}
	if n.Seconds < 0 {
		return fmt.Errorf("seconds: found %v, allowed: a number that is not negative", n.Seconds)
	}
	if d := n.Paused(); d > 0 && n.Seconds > 0 {
		r.Gaps = append(r.Gaps, fmt.Sprintf("node %s has paused its recording for %s", n.Name, d.Truncate(time.Second)))
	}
	if old := r.nodes[n.Name]; old != nil && old.Unread == "" {
		// The files may cover the same time, so the longer one counts.
		if n.Unread != "" || n.Seconds < old.Seconds {
			n, *old = *old, n
		}
		n.Lost = max(n.Lost, old.Lost)
	}
	r.nodes[n.Name] = &n
	return nil
}

func (r *parser) addSavedWorkload(w flowrecord.Workload) error {
	if err := checkWorkload(w); err != nil {
		return err
	}
	r.addWorkload(w)
	return nil
}

// checkWorkload returns an error if the name, the namespace or a label of the workload is not valid in Kubernetes.
// These values are later written into manifests and policies.
func checkWorkload(w flowrecord.Workload) error {
	if err := checkEnd(flowrecord.End{Namespace: w.Namespace, Workload: w.Name}); err != nil || w.Namespace == "" {
		return fmt.Errorf("name: found %.80q in the namespace %.80q, allowed: Kubernetes names", w.Name, w.Namespace)
	}
	for _, labels := range []map[string]string{w.Labels, w.NamespaceLabels} {
		for _, key := range slices.Sorted(maps.Keys(labels)) {
			if !isLabel(key, labels[key]) {
				return fmt.Errorf("labels: found %.80q, allowed: a Kubernetes label", key+"="+labels[key])
			}
		}
	}
	return nil
}

func isLabel(key, value string) bool {
	return len(validation.IsQualifiedName(key))+len(validation.IsValidLabelValue(value)) == 0
}

// HasPorts reports whether protocol is TCP, UDP or SCTP, the protocols whose ports a policy can name.
func HasPorts(protocol string) bool {
	return protocol == "TCP" || protocol == "UDP" || protocol == "SCTP"
}

func checkEdge(e flowrecord.Edge) error {
	verdicts := []flowrecord.Verdict{flowrecord.Allowed, flowrecord.Audited, flowrecord.Dropped, flowrecord.Rejected}
	if !slices.Contains(verdicts, e.Verdict) {
		return fmt.Errorf("verdict: found %.40q, allowed: allowed, audited, dropped or rejected", e.Verdict)
	}
	if _, err := strconv.ParseUint(e.Protocol, 10, 8); err != nil && !HasPorts(e.Protocol) &&
		e.Protocol != "ICMP" && e.Protocol != "ICMPv6" {
		return fmt.Errorf("protocol: found %.40q, allowed: TCP, UDP, SCTP, ICMP, ICMPv6 or a number", e.Protocol)
	}
	if err := checkEnd(e.Client); err != nil {
		return fmt.Errorf("client: %w", err)
	}
	if !e.Verdict.Delivered() {
		return nil
	}
	if err := checkEnd(e.Server); err != nil {
		return fmt.Errorf("server: %w", err)
	}
	if HasPorts(e.Protocol) && e.Port == 0 {
		return fmt.Errorf("port: is required for %s", e.Protocol)
	}
	namespace, name, _ := strings.Cut(e.Service, "/")
	if e.Service != "" && len(validation.IsDNS1123Label(namespace))+len(validation.IsDNS1123Label(name)) > 0 {
		return fmt.Errorf("service: found %.80q, allowed: NAMESPACE/NAME", e.Service)
	}
	return nil
}

func checkEnd(e flowrecord.End) error {
	name := e.Workload
	if name == "" {
		name = e.Pod
	}
	switch {
	case !e.IsPod() && (!e.Address.IsValid() || e.Address.Zone() != "" || name != ""):
		return errors.New("needs a namespace and a workload, or an address")
	case !e.IsPod():
	case len(validation.IsDNS1123Label(e.Namespace)) > 0:
		return fmt.Errorf("found the namespace %.80q, allowed: the name of a Namespace", e.Namespace)
	case len(validation.IsDNS1123Subdomain(name)) > 0:
		return fmt.Errorf("found the workload %.80q, allowed: the name of a Kubernetes object", name)
	}
	return nil
}
