package netpol

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/underlay"
)

// Reason explains why a connection is denied or allowed in one direction.
type Reason struct {
	Direction Direction
	// Text is a sentence without its full stop.
	Text string
	// Basis identifies what decided: the names of the policies, their rules, and the labels of a peer that no rule
	// allows.
	Basis []string
}

// maxNamed is the maximum number of policies, rules, peers or ports that an explanation lists by name.
const maxNamed = 3

// Denial explains why the connection c may be denied in direction d. It returns nil if the connection cannot be denied.
func (s *State) Denial(d Direction, c Connection) *Reason {
	j := s.judge(d, &c)
	if !j.Deny {
		return nil
	}
	r := &Reason{Direction: d}
	subject, _ := c.ends(d)
	switch g := j.denied; g.kind {
	case closed:
		r.Text = fmt.Sprintf("policies deny %s: Pod %s has ended, or its node does not know it",
			j.describeConnection(), subject.Pod)
	case byClusterRule:
		rule := clusterRulesOf(s.ClusterPolicies[g.policy], d)[g.rule]
		r.Basis = []string{g.policy, rule.text(true, true)}
		r.Text = fmt.Sprintf("%s denies %s: %s is a Deny for %s; an Accept or a Pass before it would have to match",
			s.describeClusterPolicy(g.policy), j.describeConnection(),
			rulePath(d, g.rule, rule.name), rule.text(true, true))
	default:
		keys := j.isolatingPolicies()
		r.Text = fmt.Sprintf("%s %s: %s", denyPhrase(keys), j.describeConnection(), j.describeMismatches(keys))
		for _, key := range keys {
			r.Basis = append(r.Basis, key)
			for _, rule := range rulesOf(s.Policies[key], d) {
				r.Basis = append(r.Basis, rule.text(true, true))
			}
		}
		hasRules := len(r.Basis) > len(keys)
		if peers := j.peerPods(); hasRules && len(peers) == 1 {
			r.Basis = append(r.Basis, fmt.Sprint(peers[0].Labels))
		}
	}
	r.Text += j.dnsExplanation()
	return r
}

func denyPhrase(keys []string) string {
	if len(keys) == 1 {
		return "NetworkPolicy " + keys[0] + " denies"
	}
	return "NetworkPolicies " + joinFirst(keys, ", ") + " deny"
}

// Block explains a denial by describing the responsible policies, without naming a particular connection. Connections
// that the same rules deny get the same *Block, so callers can group connections by that pointer. Only a State that was
// created by netpol.Read can return Blocks.
type Block struct {
	Number   int      // from 1
	Policies []string // with their kind: "NetworkPolicy shop/db"
	Text     string
	// Isolated is set if NetworkPolicies select the subject, and none of their rules allows the connection.
	Isolated bool
}

// Isolation explains why NetworkPolicies deny the given Pod's traffic in direction d by default. The explanation
// applies to every connection that none of their rules allows. The result is nil if no NetworkPolicy selects the Pod
// for that direction.
func (s *State) Isolation(d Direction, pod *corev1.Pod) *Block {
	if s == nil || pod == nil {
		return nil
	}
	j := &evaluation{s: s, d: d, subject: pod}
	if len(j.isolatingPolicies()) > 0 {
		j.deny(decidingRule{kind: isolated})
	}
	return s.block(j)
}

// DenyRule returns the explanation for the connections that one rule of a ClusterNetworkPolicy denies. policy is the
// name of the policy, and rule is an index into its rules for direction d.
func (s *State) DenyRule(d Direction, policy string, rule int) *Block {
	j := &evaluation{s: s, d: d}
	j.deny(decidingRule{byClusterRule, policy, rule})
	return s.block(j)
}

// Block explains why policies may deny the connection c in direction d, or returns nil if it is certainly allowed. The
// explanation names the policies but not the connection, so it also fits other connections that the same rules deny.
func (s *State) Block(d Direction, c Connection) *Block { return s.block(s.judge(d, &c)) }

func (s *State) block(j *evaluation) *Block {
	if !j.Deny {
		return nil
	}
	g := j.denied
	keys := []string(nil)
	if g.kind == isolated {
		keys = j.isolatingPolicies()
	}
	key := string(j.d) + g.policy + " " + string(rune(g.rule)) + strings.Join(keys, " ")
	if b := s.blocks[key]; b != nil {
		return b
	}
	b := &Block{Number: len(s.blocks) + 1, Isolated: g.kind == isolated}
	s.blocks[key] = b
	switch g.kind {
	case closed:
		b.Text = fmt.Sprintf("policies deny %s of a Pod that has ended", j.d)
	case byClusterRule:
		rule := clusterRulesOf(s.ClusterPolicies[g.policy], j.d)[g.rule]
		b.Policies = []string{"ClusterNetworkPolicy " + g.policy}
		b.Text = fmt.Sprintf("%s denies %s: %s is a Deny for %s", s.describeClusterPolicy(g.policy), j.d,
			rulePath(j.d, g.rule, rule.name), rule.text(true, true))
	default:
		var allowed []string
		for _, key := range keys {
			b.Policies = append(b.Policies, "NetworkPolicy "+key)
			for _, r := range rulesOf(s.Policies[key], j.d) {
				allowed = append(allowed, r.text(true, true))
			}
		}
		b.Text = fmt.Sprintf("%s all %s", denyPhrase(keys), j.d)
		if len(allowed) > 0 {
			word := map[Direction]string{Ingress: "from ", Egress: "to "}[j.d]
			b.Text += " except " + word + joinFirst(allowed, "; ")
		}
	}
	return b
}

// Permit explains why the connection c may be allowed in direction d. It returns nil if the connection cannot be
// allowed.
func (s *State) Permit(d Direction, c Connection) *Reason {
	j := s.judge(d, &c)
	if !j.Allow {
		return nil
	}
	r := &Reason{Direction: d}
	subject, _ := c.ends(d)
	switch g := j.allowed; g.kind {
	case toSelf:
		r.Text = "a Pod always reaches itself"
	case fromOwnNode:
		r.Text = "a Pod's own node always reaches it"
	case byRule:
		rule := rulesOf(s.Policies[g.policy], d)[g.rule]
		r.Basis = []string{g.policy, rule.text(true, true)}
		r.Text = fmt.Sprintf("NetworkPolicy %s allows %s: %s is for %s", g.policy, j.describeConnection(),
			rulePath(d, g.rule, ""), rule.text(true, true))
	case byClusterRule:
		rule := clusterRulesOf(s.ClusterPolicies[g.policy], d)[g.rule]
		r.Basis = []string{g.policy, rule.text(true, true)}
		r.Text = fmt.Sprintf("%s allows %s: %s is an Accept for %s",
			s.describeClusterPolicy(g.policy), j.describeConnection(),
			rulePath(d, g.rule, rule.name), rule.text(true, true))
	default:
		if subject.Pod != "" {
			r.Text = fmt.Sprintf("no policy isolates Pod %s for %s", subject.Pod, d)
		}
	}
	return r
}

func (s *State) describeClusterPolicy(name string) string {
	p := s.ClusterPolicies[name]
	return fmt.Sprintf("ClusterNetworkPolicy %s (%s, priority %d)", name, p.Spec.Tier, p.Spec.Priority)
}

func ruleName(d Direction, i int) string { return fmt.Sprintf("%s[%d]", d, i) }

func rulePath(d Direction, i int, name string) string {
	if name != "" {
		return fmt.Sprintf("spec.%s (%q)", ruleName(d, i), name)
	}
	return "spec." + ruleName(d, i)
}

// describeConnection returns a text such as "ingress from Pod a/web to Pod a/db on 5432/TCP".
func (j *evaluation) describeConnection() string {
	on := "by ICMP"
	if j.c.Proto != "" {
		on = fmt.Sprintf("on %d/%s", j.c.Port, j.c.Proto)
	}
	return fmt.Sprintf("%s from %s to %s %s", j.d, j.s.describeEnd(j.c.From), j.s.describeEnd(j.c.To), on)
}

// describeEnd returns a name for the connection end e, such as "Pod shop/db". If no single Pod is known there, it
// returns the address, followed by the name of the node that has the address, if any.
func (s *State) describeEnd(e End) string {
	if e.Pod == "" {
		e = s.EndAt(e.Addr)
	}
	if e.Pod != "" {
		return "Pod " + e.Pod
	}
	node := ""
	for name, n := range s.Nodes { //determinism:ignore the greatest name wins
		for _, a := range underlay.Addresses(n) {
			if a.Address == e.Addr.String() {
				node = max(node, name)
			}
		}
		if Gateway(n, e.Addr.Is6()) == e.Addr {
			node = max(node, name)
		}
	}
	if node != "" {
		return fmt.Sprintf("%s (node %s)", e.Addr, node)
	}
	return e.Addr.String()
}

// describeMismatches lists what each rule of the given NetworkPolicies allows, to show why no rule matches the
// connection. Rules that fail only on their ports come first, followed by rules that fail only on their peers.
func (j *evaluation) describeMismatches(keys []string) string {
	var pod *corev1.Pod
	for _, p := range j.peerPods() {
		if pod == nil || keyOf(p) < keyOf(pod) {
			pod = p
		}
	}
	var byMiss [3][]string
	for _, key := range keys {
		for i, r := range rulesOf(j.s.Policies[key], j.d) {
			path := rulePath(j.d, i, "")
			if len(keys) > 1 {
				path += " of " + key
			}
			peers := j.peerMatches(&r, pod) != yes
			ports := j.portMatches(&r, j.server(pod)) != yes
			rank := 2
			if !peers {
				rank = 0
			} else if !ports {
				rank = 1
			}
			byMiss[rank] = append(byMiss[rank], path+" allows only "+r.text(peers || !ports, ports))
		}
	}
	all := append(append(byMiss[0], byMiss[1]...), byMiss[2]...)
	if len(all) == 0 {
		return fmt.Sprintf("there is no %s rule", j.d)
	}
	return joinFirst(all, "; ")
}

// text describes the rule r for a message, as in "Pods with app=web in namespace shop on 80/TCP". The parameters
// withPeers and withPorts select the parts to include. If the rule has no ports, the text describes its peers
// regardless.
func (r rule) text(withPeers, withPorts bool) string {
	if r.failsClosed {
		return "everybody, as it has domainNames, which only an Accept may have"
	}
	var who, where []string
	for i := range r.peers {
		who = append(who, r.peers[i].String())
	}
	for _, p := range r.ports {
		where = append(where, p.String())
	}
	if len(who) == 0 {
		who = []string{"everybody"}
	}
	switch {
	case !withPorts || len(where) == 0:
		return joinFirst(who, " or ")
	case !withPeers:
		return joinFirst(where, " or ")
	}
	return joinFirst(who, " or ") + " on " + joinFirst(where, " or ")
}

func (p *peer) String() string {
	switch {
	case p.namespace != "":
		return withLabels("Pods", p.pods) + " in namespace " + p.namespace
	case p.namespaces != nil:
		if name := p.namespaces.MatchLabels[corev1.LabelMetadataName]; name != "" &&
			len(p.namespaces.MatchLabels)+len(p.namespaces.MatchExpressions) == 1 {
			return withLabels("Pods", p.pods) + " in namespace " + name
		}
		return withLabels("Pods", p.pods) + " in " + withLabels("namespaces", p.namespaces)
	case p.nodes != nil:
		return withLabels("nodes", p.nodes)
	case p.domains != nil:
		return joinFirst(p.domains, " or ")
	case len(p.except) > 0:
		return p.networks[0] + " except " + joinFirst(p.except, ", ")
	}
	return joinFirst(p.networks, " or ")
}

// withLabels describes the objects that the selector s matches, as in "Pods with app=web". noun is the plural name of
// the objects, such as "Pods". The selector is written in kubectl's syntax.
func withLabels(noun string, s *metav1.LabelSelector) string {
	if s == nil || len(s.MatchLabels)+len(s.MatchExpressions) == 0 {
		return "all " + noun
	}
	var terms []string
	for key, value := range s.MatchLabels {
		terms = append(terms, key+"="+value)
	}
	slices.Sort(terms)
	for _, e := range s.MatchExpressions {
		switch e.Operator {
		case metav1.LabelSelectorOpExists:
			terms = append(terms, e.Key)
		case metav1.LabelSelectorOpDoesNotExist:
			terms = append(terms, "!"+e.Key)
		default:
			terms = append(terms,
				fmt.Sprintf("%s %s (%s)", e.Key, strings.ToLower(string(e.Operator)), strings.Join(e.Values, ",")))
		}
	}
	return noun + " with " + strings.Join(terms, ",")
}

func (p port) String() string {
	switch {
	case p.name != "" && p.proto == "":
		return "the port named " + p.name
	case p.name != "":
		return fmt.Sprintf("the %s port named %s", p.proto, p.name)
	case p.first == 0:
		return "all ports of " + string(p.proto)
	case p.first == p.last:
		return fmt.Sprintf("%d/%s", p.first, p.proto)
	}
	return fmt.Sprintf("%d-%d/%s", p.first, p.last, p.proto)
}

// joinFirst joins the first maxNamed items of list with sep, and replaces the rest by their number.
func joinFirst(list []string, sep string) string {
	if len(list) <= maxNamed {
		return strings.Join(list, sep)
	}
	return fmt.Sprintf("%s%s%d more", strings.Join(list[:maxNamed], sep), sep, len(list)-maxNamed)
}
