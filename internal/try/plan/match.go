package plan

import (
	"cmp"
	"maps"
	"strings"

	"towtank/internal/try/plan/untyped"
	"towtank/internal/try/policy"
)

// AnyHost is the value of Match.Host for an Ingress rule or a route that specifies no host. It matches every host.
const AnyHost = "*"

// Match describes the requests that a rule of an Ingress or a Gateway API route matches.
type Match struct {
	// Host may start with a wildcard. Path is a prefix without a final slash, unless Type is set.
	Host, Path string
	// Type is "Exact", "RegularExpression", or "" for a prefix. Conditions has the other criteria, such as headers, as
	// JSON.
	Type, Conditions string
}

func (m Match) String() string {
	return strings.Join(strings.Fields(m.Host+cmp.Or(m.Path, "/")+" "+m.Type+" "+m.Conditions), " ")
}

// Covers reports whether m certainly matches every request that the Match "other" matches.
func (m Match) Covers(other Match) bool {
	coversPrefix := m.Type == "" && strings.HasPrefix(other.Path+"/", m.Path+"/")
	hasSamePath := m.Type == other.Type && m.Path == other.Path
	coversConditions := m.Conditions == "" || m.Conditions == other.Conditions
	return hostMatches(m.Host, other.Host) && (coversPrefix || hasSamePath) && coversConditions
}

func hostMatches(pattern, host string) bool {
	return pattern == AnyHost || policy.DomainMatches(pattern, host)
}

func newMatch(host, path, pathType string) Match {
	m := Match{Host: cmp.Or(host, AnyHost), Path: strings.TrimSuffix(path, "/")}
	if pathType == "Exact" || pathType == "RegularExpression" {
		m.Path = path
		m.Type = pathType
	}
	return m
}

// matchesOf converts a rule of a Gateway API route into Matches. It returns one Match for each combination of a name in
// hosts and an entry in the rule's "matches" field. If the rule lacks that field, each host gets one Match that accepts
// every path.
func matchesOf(rule untyped.Fields, hosts []string) (out []Match) {
	all := rule.Maps("matches")
	if all == nil {
		all = []untyped.Fields{nil}
	}
	for _, host := range hosts {
		for _, fields := range all {
			m := newMatch(host, fields.Text("path", "value"), fields.Text("path", "type"))
			rest := maps.Clone(fields)
			rest.Remove("path")
			if len(rest) > 0 {
				// An API server fills in this default.
				text := strings.ReplaceAll(untyped.AsJSON(rest), `"type":"Exact",`, "")
				m.Conditions = text[1 : len(text)-1]
			}
			out = append(out, m)
		}
	}
	return out
}
