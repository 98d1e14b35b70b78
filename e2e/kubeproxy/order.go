package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/kubernetes/pkg/proxy"
)

// In three places, the proxier's behavior depends on Go's random map order. This file makes them deterministic.

// sharedChains lists the iptables chains that contain rules of several Services.
var sharedChains = []string{"KUBE-SERVICES", "KUBE-NODEPORTS", "KUBE-EXTERNAL-SERVICES", "KUBE-PROXY-FIREWALL"}

// sortRestoreInput sorts the lines of kube-proxy's input for iptables-restore, so that their order does not depend on
// Go's map order. In a chain that several Services share, the seed decides the order of the Services. The rules of one
// Service port keep their order.
func sortRestoreInput(text string, seed uint64) string {
	type line struct {
		part             int // table name, chains, rules, deletions, COMMIT
		chain, key, text string
	}
	var out strings.Builder
	for table := range strings.SplitAfterSeq(text, "COMMIT\n") {
		var lines []line
		for text := range strings.Lines(table) {
			l := line{text: text}
			switch words := strings.Fields(text); {
			case text[0] == '*':
			case text[0] == ':':
				l.part, l.key = 1, text
			case words[0] == "-A":
				l.part, l.chain = 2, words[1]
				if !slices.Contains(sharedChains, l.chain) {
					break
				}
				servicePort := strings.Trim(words[slices.Index(words, "--comment")+1], `"`)
				l.key = hash(fmt.Sprint(seed, servicePort))
				if strings.HasSuffix(text, "-j KUBE-NODEPORTS\n") {
					l.key = "~" + text // these rules come last, one for each address of the node
				}
			case words[0] == "-X":
				l.part, l.key = 3, text
			default:
				l.part = 4
			}
			lines = append(lines, l)
		}
		slices.SortStableFunc(lines, func(a, b line) int {
			return cmp.Or(a.part-b.part, cmp.Compare(a.chain, b.chain), cmp.Compare(a.key, b.key))
		})
		for _, l := range lines {
			out.WriteString(l.text)
		}
	}
	return out.String()
}

// sharedFrontends returns the set of external and load-balancer UDP addresses, as "IP PORT", that several Services use.
// Go's map order would decide which Service's entries survive kube-proxy's conntrack cleanup. To stay deterministic,
// the simulator deletes all conntrack entries for these addresses.
func sharedFrontends(services proxy.ServicePortMap) map[string]bool {
	owner, shared := map[string]proxy.ServicePortName{}, map[string]bool{}
	for name, s := range services {
		if s.Protocol() != corev1.ProtocolUDP {
			continue
		}
		for _, ip := range slices.Concat(s.ExternalIPs(), s.LoadBalancerVIPs()) {
			at := fmt.Sprint(ip, " ", s.Port())
			if other, claimed := owner[at]; claimed && other != name {
				shared[at] = true
			}
			owner[at] = name
		}
	}
	return shared
}

func hash(text string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(text)) // a hash does not fail
	return fmt.Sprintf("%016x", h.Sum64())
}

// sliceMerger holds EndpointSlices by key. It merges the slices of a Service that have the same IP family and ports
// into one slice, in name order. Two slices may list the same address with different conditions. Without merging, Go's
// map order would decide which of the two entries kube-proxy uses.
type sliceMerger map[string]namedSlice

type namedSlice struct {
	*discoveryv1.EndpointSlice
	group string
}

type sliceChange struct {
	slice   *discoveryv1.EndpointSlice
	deleted bool
}

// set stores EndpointSlice s under the given key, or deletes the key if s is nil. It returns the merged slices that
// this change affects, for the caller to pass to kube-proxy.
func (m sliceMerger) set(key string, s *discoveryv1.EndpointSlice) []sliceChange {
	var touched []namedSlice
	if old, ok := m[key]; ok {
		touched = append(touched, old)
	}
	delete(m, key)
	if s != nil {
		ports, _ := json.Marshal(s.Ports) // plain data
		service := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		m[key] = namedSlice{s, hash(service + string(s.AddressType) + string(ports))}
		touched = append(touched, m[key])
	}
	var out []sliceChange
	for _, t := range touched {
		c := sliceChange{t.DeepCopy(), true}
		c.slice.Name, c.slice.Endpoints = t.group, nil
		for _, key := range slices.Sorted(maps.Keys(m)) {
			if m[key].group == t.group {
				c.deleted = false
				c.slice.Endpoints = append(c.slice.Endpoints, m[key].Endpoints...)
			}
		}
		out = append(out, c)
	}
	return out
}
