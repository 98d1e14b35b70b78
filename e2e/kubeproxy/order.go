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

// The proxier ranges over Go maps in three places where the order shows. This file makes them deterministic.

// sharedChains have rules of several Services.
var sharedChains = []string{"KUBE-SERVICES", "KUBE-NODEPORTS", "KUBE-EXTERNAL-SERVICES", "KUBE-PROXY-FIREWALL"}

// ordered sorts the input of iptables-restore. The seed decides the order of the Services in a shared chain. The rules
// of one Service port keep their order.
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

// sharedFrontends returns the UDP addresses and ports that several Services claim. Map order decides whose endpoints
// the conntrack cleanup keeps for them, so the simulator keeps none.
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

// sliceMerger joins the EndpointSlices of a Service that have the same family and ports, in the order of their names.
// If two slices have the same address, map order would otherwise decide which conditions the proxier uses.
type sliceMerger map[string]namedSlice

type namedSlice struct {
	*discoveryv1.EndpointSlice
	group string
}

type sliceChange struct {
	slice   *discoveryv1.EndpointSlice
	deleted bool
}

// set stores a slice, or deletes it if s is nil, and returns the joined slices that this changes.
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
