package suggest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/replay"
)

const (
	// maxClusterPolicyItems is the API's limit on the domain names in one peer of a ClusterNetworkPolicy, and on the
	// egress rules in one policy.
	maxClusterPolicyItems = 25
	// lastPriority lets the other policies of the Admin tier decide first.
	lastPriority = 1000
)

// formatDomains returns the YAML of ClusterNetworkPolicies for the workloads that must reach domain names. These
// policies are needed because a NetworkPolicy cannot name a domain. They use Accept rules of the Admin tier, because
// only those override the namespace's default-deny policy.
func formatDomains(needs *replay.Needs, s *selectorChooser) (out []byte) {
	var subjects []*replay.Workload
	needsByWorkload := map[*replay.Workload][]replay.Need{}
	for _, need := range needs.List {
		if w := need.From.Workload; need.To.Domain != "" {
			if needsByWorkload[w] == nil {
				subjects = append(subjects, w)
			}
			needsByWorkload[w] = append(needsByWorkload[w], need)
		}
	}
	slices.SortStableFunc(subjects, func(a, b *replay.Workload) int { return cmp.Compare(a.String(), b.String()) })
	line := func(format string, a ...any) { out = append(fmt.Appendf(out, format, a...), '\n') }
	taken := map[string]bool{}
	for _, w := range subjects {
		pods, _ := s.selectorFor(w, nil)
		namespace := selector{matchLabels: map[string]string{corev1.LabelMetadataName: w.Namespace}}
		const maxNameLength = 150 // a Kubernetes name may have 253 characters in all
		base := namePrefix + w.Namespace + "." + strings.TrimRight(w.Name[:min(len(w.Name), maxNameLength)], "-.")
		for rules := range slices.Chunk(domainRules(needsByWorkload[w]), maxClusterPolicyItems) {
			name := base
			for i := 2; taken[name]; i++ {
				name = fmt.Sprint(base, "-", i)
			}
			taken[name] = true
			line("---\napiVersion: policy.networking.k8s.io/v1beta1\nkind: ClusterNetworkPolicy")
			line("metadata: {name: %s}\nspec:\n  tier: Admin\n  priority: %d", scalar(name), lastPriority)
			line("  subject:\n    pods:\n      namespaceSelector: %s", namespace.yaml())
			line("      podSelector: %s", pods.yaml())
			line("  egress:\n%s", strings.Join(rules, "\n"))
		}
	}
	return out
}

// domainRules returns the YAML of the ClusterNetworkPolicy Accept rules that allow the connections in needs. The target
// of each connection must be a domain name. There is one rule for each port range, which lists the domain names for
// that range. A list of more than maxClusterPolicyItems names is split over several rules.
func domainRules(needs []replay.Need) (out []string) {
	var ports []replay.Port
	names := map[replay.Port][]string{}
	for _, need := range needs {
		if names[need.Port] == nil {
			ports = append(ports, need.Port)
		}
		names[need.Port] = append(names[need.Port], need.To.Domain)
	}
	slices.SortFunc(ports, func(a, b replay.Port) int {
		return cmp.Or(cmp.Compare(a.First, b.First), cmp.Compare(a.Last, b.Last), cmp.Compare(a.Protocol, b.Protocol))
	})
	for _, p := range ports {
		slices.Sort(names[p])
		for some := range slices.Chunk(names[p], maxClusterPolicyItems) {
			text := "  - action: Accept\n    to:\n    - domainNames:"
			for _, name := range some {
				text += "\n      - " + scalar(name)
			}
			if p.Protocol != "" {
				text += "\n    protocols: [" + clusterPort(p) + "]"
			}
			out = append(out, text)
		}
	}
	return out
}

func clusterPort(p replay.Port) string {
	at := fmt.Sprint("number: ", p.First)
	if p.Last > p.First {
		at = fmt.Sprintf("range: {start: %d, end: %d}", p.First, p.Last)
	}
	return fmt.Sprintf("{%s: {destinationPort: {%s}}}", strings.ToLower(string(p.Protocol)), at)
}
