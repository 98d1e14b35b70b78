package fields

import (
	"fmt"
	"slices"
)

// Policies has a NetworkPolicy that admits the clients to the Pod guarded, and lets that Pod reach the servers
// and the named ports of the Pod member. It also selects member.
var Policies = &Scene{
	Objects: list(`
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: guard, namespace: fields}
spec:
  podSelector: {matchLabels: {guarded: "yes"}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from: [{podSelector: {matchLabels: {role: client}}}, {podSelector: {matchLabels: {guarded: "yes"}}}]
    ports: [{port: http}, {port: side}]
  egress:
  - {to: [{podSelector: {matchLabels: {app: server}}}], ports: [{port: 8080}]}
  - {to: [{podSelector: {matchLabels: {app: member}}}], ports: [{port: http}, {port: side}]}`),
	Fields: slices.Concat(ofKind("NetworkPolicy",
		Field{Path: "spec.podSelector", Undone: true, Values: list("{}", "{matchLabels: {app: member}}",
			`{matchLabels: {guarded: "yes"}}`, "{matchExpressions: [{key: role, operator: DoesNotExist}]}")},
		Field{Path: "spec.policyTypes", Undone: true,
			Values: list("null", "[Ingress]", "[Egress]", "[Egress, Ingress]")},
	), ruleFields("ingress", "from"), ruleFields("egress", "to")),
}

// podSelectors match none, one or both of the Pods client-a and client-b, and likewise of server-a and server-b.
var podSelectors = list("{}", "{matchLabels: {side: a}}", "{matchLabels: {side: b, role: client}}",
	"{matchExpressions: [{key: side, operator: NotIn, values: [a]}]}",
	"{matchExpressions: [{key: side, operator: In, values: [a, b]}, {key: second, operator: DoesNotExist}]}")

// namespaceSelectors match none, one or both of the Namespaces fields and fields-other.
var namespaceSelectors = list("{}", "{matchLabels: {stage: one}}", "{matchLabels: {stage: two}}",
	"{matchExpressions: [{key: stage, operator: NotIn, values: [one]}]}",
	"{matchExpressions: [{key: stage, operator: Exists}]}")

// formatted returns format with each of the values in turn.
func formatted(format string, values []string) (texts []string) {
	for _, value := range values {
		texts = append(texts, fmt.Sprintf(format, value))
	}
	return texts
}

// ruleFields returns the rows for the rules of one direction of a NetworkPolicy. peers is "from" or "to".
func ruleFields(direction, peers string) []Field {
	rule := "spec." + direction + "[]"
	peer := rule + "." + peers + "[]"
	port := rule + ".ports[]"
	return ofKind("NetworkPolicy",
		Field{Path: "spec." + direction, Undone: true, Values: list("null", "[{}]",
			fmt.Sprintf("[{%s: [{podSelector: {matchLabels: {side: a}}}]}, {ports: [{protocol: UDP}]}]", peers),
			fmt.Sprintf("[{%s: [{podSelector: {matchLabels: {side: b}}}, {ipBlock: {cidr: $nodesNet}}]}]", peers))},
		Field{Path: peer + ".podSelector", At: peer, Values: slices.Concat(formatted("{podSelector: %s}", podSelectors),
			formatted("{podSelector: %s, namespaceSelector: {}}", podSelectors[1:2]))},
		Field{Path: peer + ".namespaceSelector", At: peer, Values: slices.Concat(
			formatted("{namespaceSelector: %s}", namespaceSelectors),
			formatted("{namespaceSelector: %s, podSelector: {matchLabels: {side: a}}}", namespaceSelectors[1:3]))},
		Field{Path: peer + ".ipBlock.cidr", At: peer, Undone: true, Values: formatted("{ipBlock: {cidr: %s}}",
			list("$anyNet", "$podsNet", "$nodesNet", "$serverNetA", "$serverNetB", "$anyNetOther"))},
		Field{Path: peer + ".ipBlock.except", At: peer, Values: formatted("{ipBlock: {cidr: $anyNet, except: %s}}",
			list("[]", "[$serverNetA]", "[$serverNetB, $extNet]", "[$podsNet, $serverNetA]"))},
		Field{Path: port + ".port", At: rule + ".ports", Values: list("null", "[{port: 8080}]", "[{port: 9090}]",
			"[{port: http}]", "[{port: dns}]", "[{port: 9090}, {port: dns, protocol: UDP}]")},
		Field{Path: port + ".endPort", At: port, Values: formatted("{port: 8080, endPort: %s}",
			list("8080", "9089", "9090", "65535"))},
		Field{Path: port + ".protocol", At: port, Undone: true, Values: list("{port: 8080}",
			"{port: 8080, protocol: UDP}", "{port: 8080, protocol: SCTP}", "{protocol: TCP}", "{protocol: UDP}")},
	)
}

// ClusterPolicies has two ClusterNetworkPolicies for the Pod governed, which no NetworkPolicy selects. The policy
// fields-deny has the lower priority number, and so overrides fields-accept.
var ClusterPolicies = &Scene{
	Objects: list(`
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: fields-deny}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: fields}},
                   podSelector: {matchLabels: {app: governed}}}}
  ingress: [{action: Deny, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {side: b}}}}]}]
  egress: [{action: Deny, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {side: b}}}}]}]`, `
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: fields-accept}
spec:
  tier: Admin
  priority: 20
  subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: fields}},
                   podSelector: {matchLabels: {app: governed}}}}
  ingress:
  - {action: Accept, from: [{namespaces: {matchLabels: {stage: one}}}]}
  - {action: Deny, from: [{namespaces: {}}], protocols: [{udp: {destinationPort: {number: 8080}}}]}
  egress:
  - {action: Accept, to: [{namespaces: {matchLabels: {stage: one}}}]}
  - {action: Deny, to: [{namespaces: {}}], protocols: [{udp: {destinationPort: {number: 8080}}}]}`),
	Fields: ofKind("ClusterNetworkPolicy", slices.Concat(clusterPolicyFields,
		clusterRuleFields("ingress", "from"), clusterRuleFields("egress", "to"))...),
}

var clusterPolicyFields = []Field{
	{Path: "spec.tier", Values: list("Admin", "Baseline"), Undone: true},
	{Path: "spec.priority", Values: list("0", "19", "21", "1000"), Undone: true},
	// A subject never includes the Namespaces of other steps, whose expectations would no longer hold.
	{Path: "spec.subject.namespaces", At: "spec.subject", Undone: true, Values: formatted("{namespaces: %s}",
		list(namespaceSelectors[1], namespaceSelectors[2], namespaceSelectors[4]))},
	{Path: "spec.subject.pods.namespaceSelector", Values: namespaceSelectors, Undone: true},
	{Path: "spec.subject.pods.podSelector", Undone: true, Values: list("{}", "{matchLabels: {app: governed}}",
		`{matchLabels: {guarded: "yes"}}`)},
	{Path: "spec.egress[].to[].networks", At: "spec.egress", Undone: true, Values: formatted(
		"[{action: Deny, to: [{networks: %s}]}]",
		list("[$extNet]", "[$serverNetA]", "[$serverNetB, $nodesNet]", "[$anyNetOther]", "[$anyNet, $podsNet]"))},
	{Path: "spec.egress[].to[].nodes", At: "spec.egress", Undone: true, Values: formatted(
		"[{action: Deny, to: [{nodes: %s}]}]",
		list("{}", "{matchLabels: {fields: gateway}}", "{matchLabels: {kubernetes.io/hostname: $nodeA}}"))},
	{Path: "spec.egress[].to[].domainNames", At: "spec.egress", Undone: true, Values: formatted(
		"[{action: Accept, to: [{domainNames: %s}]}, {action: Deny, to: [{networks: [$extNet]}]}]",
		list("[example.com]", `[example.org, "*.example.com"]`))},
}

// clusterRuleFields returns the rows for the rules of one direction of a ClusterNetworkPolicy. peers is "from" or "to".
func clusterRuleFields(direction, peers string) []Field {
	rule := "spec." + direction + "[]"
	peer := rule + "." + peers + "[]"
	protocols := rule + ".protocols"
	rows := []Field{
		{Path: rule + ".action", Values: list("Accept", "Deny", "Pass"), Undone: true},
		{Path: peer + ".namespaces", At: peer, Values: formatted("{namespaces: %s}", namespaceSelectors)},
		{Path: peer + ".pods.namespaceSelector", At: peer,
			Values: formatted("{pods: {namespaceSelector: %s, podSelector: {}}}", namespaceSelectors)},
		{Path: peer + ".pods.podSelector", At: peer,
			Values: formatted("{pods: {namespaceSelector: {}, podSelector: %s}}", podSelectors)},
		{Path: protocols + "[].destinationNamedPort", At: protocols, Values: list("null",
			"[{destinationNamedPort: http}]", "[{destinationNamedPort: dns}]",
			"[{destinationNamedPort: unknown}, {destinationNamedPort: http}]")},
	}
	for _, protocol := range list("tcp", "udp", "sctp") {
		path := protocols + "[]." + protocol + ".destinationPort"
		one := "{" + protocol + ": {destinationPort: {%s}}}"
		several := "[{tcp: {destinationPort: {number: 80}}}, " + one + "]"
		rows = append(rows,
			Field{Path: path + ".number", At: protocols, Undone: true,
				Values: formatted("["+one+"]", list("number: 8080", "number: 9090"))},
			Field{Path: path + ".range.start", At: protocols, Undone: true, Values: formatted(several,
				formatted("range: {start: %s, end: 9090}", list("1", "8080", "8081")))},
			Field{Path: path + ".range.end", At: protocols, Undone: true, Values: formatted("["+one+"]",
				formatted("range: {start: 1000, end: %s}", list("8079", "8080", "65535")))},
		)
	}
	return rows
}
