package suggest

import (
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/replay"
)

// format returns the policies as compact YAML, with one line for each selector or ipBlock. A YAML library would need
// three to six lines for each.
func format(policies []policy) []byte {
	var out []byte
	line := func(format string, a ...any) { out = append(fmt.Appendf(out, format, a...), '\n') }
	for i, p := range policies {
		if i > 0 {
			line("---")
		}
		namespace := p.subject.namespace
		line("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy")
		line("metadata: {name: %s, namespace: %s}", scalar(p.name), scalar(namespace))
		line("spec:\n  podSelector: %s\n  policyTypes: [Ingress, Egress]", p.subject.yaml())
		for direction, keys := range [2][2]string{ingress: {"ingress", "from"}, egress: {"egress", "to"}} {
			if len(p.rules[direction]) > 0 {
				line("  %s:", keys[0])
			}
			for _, r := range p.rules[direction] {
				lines := r.yaml(namespace, keys[1])
				line("  - %s", strings.Join(lines, "\n    "))
			}
		}
	}
	return out
}

func (r rule) yaml(namespace, peersKey string) (lines []string) {
	if len(r.pods)+len(r.networks) > 0 {
		lines = append(lines, peersKey+":")
	}
	for _, s := range r.pods {
		if s.namespace == namespace {
			lines = append(lines, "- podSelector: "+s.yaml())
			continue
		}
		named := selector{matchLabels: map[string]string{corev1.LabelMetadataName: s.namespace}}
		lines = append(lines, "- namespaceSelector: "+named.yaml(), "  podSelector: "+s.yaml())
	}
	for _, p := range r.networks {
		fields := []string{"cidr: " + network(p.Network)}
		if len(p.Except) > 0 {
			fields = append(fields, "except: "+list(p.Except, network))
		}
		lines = append(lines, "- ipBlock: "+object(fields))
	}
	if len(r.ports) > 0 {
		lines = append(lines, "ports: "+list(r.ports, port))
	}
	if lines == nil {
		return []string{"{}"}
	}
	return lines
}

func network(p netip.Prefix) string { return scalar(p.String()) }

func port(p replay.Port) string {
	fields := []string{fmt.Sprint("port: ", p.First)}
	if p.Name != "" {
		fields[0] = "port: " + scalar(p.Name)
	}
	if p.Last > p.First {
		fields = append(fields, fmt.Sprint("endPort: ", p.Last))
	}
	if p.Protocol != corev1.ProtocolTCP {
		fields = append(fields, "protocol: "+string(p.Protocol))
	}
	return object(fields)
}

func (s selector) yaml() string {
	var fields, has []string
	for _, key := range slices.Sorted(maps.Keys(s.matchLabels)) {
		has = append(has, scalar(key)+": "+scalar(s.matchLabels[key]))
	}
	if has != nil {
		fields = append(fields, "matchLabels: "+object(has))
	}
	if len(s.notIn) > 0 {
		fields = append(fields, "matchExpressions: "+list(slices.Sorted(maps.Keys(s.notIn)), func(key string) string {
			return object([]string{"key: " + scalar(key), "operator: NotIn", "values: " + list(s.notIn[key], scalar)})
		}))
	}
	return object(fields)
}

func object(fields []string) string { return "{" + strings.Join(fields, ", ") + "}" }

func list[T any](items []T, write func(T) string) string {
	var texts []string
	for _, item := range items {
		texts = append(texts, write(item))
	}
	return "[" + strings.Join(texts, ", ") + "]"
}

var (
	plainScalar = regexp.MustCompile(`^([a-zA-Z][-./_a-zA-Z0-9]*|[0-9.]+/[0-9]+)$`)
	keywords    = []string{"y", "n", "yes", "no", "on", "off", "true", "false", "null"}
)

// scalar returns the given text as a YAML scalar. It quotes the text unless it is a simple name or an IPv4 CIDR that
// every YAML version reads as a string.
func scalar(text string) string {
	if plainScalar.MatchString(text) && !slices.Contains(keywords, strings.ToLower(text)) {
		return text
	}
	return strconv.Quote(text)
}
