package model

import (
	"fmt"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/internal/try/bitset"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// policyIndex records which Pods each policy and each rule selects. It is computed once, so that the cost of testing a
// target depends only on the rules that concern it.
type policyIndex struct {
	// Enforced are the translated policies, in the order of evaluation. ForeignPolicies are the policies of other
	// network plugins.
	Enforced, ForeignPolicies []*policy.Policy
	podsBySelector            map[string]bitset.Set // a cache, by Selector.Key
	// byLabel has Pods by "KEY=VALUE".
	byLabel     map[string][]*Pod
	ByNamespace map[string][]*Pod
	// These are sets of Pods whose egress is limited. Isolated Pods are denied by default, as under a NetworkPolicy.
	// Restricted Pods are selected by any policy in Enforced, and UnderForeign Pods may be selected by an untranslated
	// policy of another network plugin.
	Isolated, Restricted, UnderForeign bitset.Set
	// These are the egress rules, by the kind of their peers. The rules in ToAddresses can match an address without a
	// Pod selector.
	ToPods, ToAddresses, ToDomains []*EgressRule
	// OverBudget has one set of Pods for each namespace whose NetworkPolicies may exceed the limits of a node.
	OverBudget []bitset.Set
	// UnderComputed has one set of Pods for each Cilium or Calico policy that restricts egress.
	UnderComputed []bitset.Set
	// SinglePods is set if a policy selects individual Pods of a StatefulSet by their name or index label.
	SinglePods bool
	// NamesAddresses is set if a rule has networks or nodes among its peers.
	NamesAddresses bool
}

// EgressRule is an egress rule together with the Pods that it applies to. Identical rules of several NetworkPolicies
// are merged into one value.
type EgressRule struct {
	*policy.Rule
	Subjects bitset.Set
}

// selectedPods returns the indexes of the Pods that selector s matches. It omits hostNetwork Pods, which policies do
// not select. As a side effect, it sets c.SinglePods if the selector uses the name or index label of StatefulSet Pods.
func (c *Cluster) selectedPods(s *policy.Selector) bitset.Set {
	if found, ok := c.podsBySelector[s.Key]; ok {
		return found
	}
	candidates := c.EveryPod
	if s.Namespace != "" {
		candidates = c.ByNamespace[s.Namespace]
	}
	needs, _ := s.Pods.Requirements()
	for _, r := range needs {
		if values := r.ValuesUnsorted(); len(values) == 1 && policy.IsPositive(r) {
			if with := c.byLabel[r.Key()+"="+values[0]]; len(with) < len(candidates) {
				candidates = with
			}
		}
		c.SinglePods = c.SinglePods || r.Key() == PodNameLabel || r.Key() == PodIndexLabel
	}
	var found bitset.Set
	for _, p := range candidates {
		if p.View != nil && s.Matches(p.View) {
			found.Add(p.Index)
		}
	}
	c.podsBySelector[s.Key] = found
	return found
}

// SelectedBy returns the indexes of the Pods that the peer selectors of rule r match.
func (c *Cluster) SelectedBy(r *policy.Rule) (out bitset.Set) {
	for _, s := range r.Pods {
		out = out.Or(c.selectedPods(s))
	}
	return out
}

// indexPolicies builds the cluster's policyIndex. For each Pod, it records the policies that select the Pod, and the
// egress rules that have the Pod as a peer.
func (c *Cluster) indexPolicies() {
	c.policyIndex = policyIndex{
		podsBySelector: map[string]bitset.Set{},
		byLabel:        map[string][]*Pod{},
		ByNamespace:    map[string][]*Pod{},
	}
	c.translatePolicies()
	for _, p := range c.EveryPod {
		c.ByNamespace[p.Namespace] = append(c.ByNamespace[p.Namespace], p)
		for k, v := range p.Labels {
			c.byLabel[k+"="+v] = append(c.byLabel[k+"="+v], p)
		}
		if p.Network.HostNetwork {
			continue
		}
		p.View = &policy.Pod{Namespace: p.Namespace, NamespaceLabels: c.Namespaces[p.Namespace], Labels: p.Labels}
		for _, q := range p.Ports {
			p.View.Ports = append(p.View.Ports,
				policy.PortRange{Protocol: q.Protocol, First: q.Port, Last: q.Port, Name: q.Name})
		}
		c.addForeign(p.View)
		if len(p.View.Policies[policy.Egress]) > 0 {
			c.UnderForeign.Add(p.Index)
		}
	}
	equal := map[string]*EgressRule{}
	for _, p := range c.Enforced {
		subjects := c.selectedPods(p.Subject)
		for i := range subjects.All() {
			c.EveryPod[i].View.Add(p)
		}
		if p.Restricts[policy.Egress] {
			c.Restricted = c.Restricted.Or(subjects)
		}
		if p.Restricts[policy.Egress] && p.Computed {
			c.UnderComputed = append(c.UnderComputed, subjects)
		}
		if p.Isolates(policy.Egress) {
			c.Isolated = c.Isolated.Or(subjects)
		}
		for _, r := range slices.Concat(p.Rules[:]...) {
			c.SelectedBy(r) // called for its side effect on SinglePods
			c.NamesAddresses = c.NamesAddresses || !r.Networks.IsEmpty() || len(r.Nodes) > 0
		}
		for _, r := range p.Rules[policy.Egress] {
			switch key := ruleKey(r); {
			case !p.IsNetworkPolicy():
				c.addEgressRule(r, subjects)
			case equal[key] == nil:
				equal[key] = c.addEgressRule(r, subjects)
			default:
				equal[key].Subjects = equal[key].Subjects.Or(subjects)
			}
		}
	}
	c.findOverBudget()
}

// translatePolicies converts the cluster's policy objects into policy.Policy values. It stores all policies that
// Towtank can evaluate in c.Enforced, in the order of evaluation.
//
// Each policy of another network plugin, such as Cilium or Calico, also gets an entry in c.ForeignPolicies, whether or
// not it can be evaluated. Those entries have no rules.
func (c *Cluster) translatePolicies() {
	if c.Policies != nil {
		for _, o := range List[*networkingv1.NetworkPolicy](c, kube.KindNetworkPolicy) {
			c.Enforced = append(c.Enforced, policy.OfNetworkPolicy(o))
		}
		for _, o := range List[*policyv1beta1.ClusterNetworkPolicy](c, kube.KindClusterNetworkPolicy) {
			c.Enforced = append(c.Enforced, policy.OfClusterNetworkPolicy(o))
		}
	}
	if c.Plan != nil {
		for _, f := range c.Plan.Foreign {
			c.ForeignPolicies = append(c.ForeignPolicies,
				&policy.Policy{ID: f.ID, Tier: policy.Foreign, Restricts: [2]bool{f.Ingress, f.Egress}})
			c.Enforced = append(c.Enforced, f.Computed...)
		}
	}
	slices.SortStableFunc(c.Enforced, policy.Compare)
}

// addForeign finds the policies of other network plugins that Towtank cannot evaluate, and that may select the Pod in
// the argument view. It adds those policies to view.Policies.
func (c *Cluster) addForeign(view *policy.Pod) {
	for i, p := range c.ForeignPolicies {
		if f := c.Plan.Foreign[i]; f.Computed == nil && f.MaySelect(view.Namespace, view.NamespaceLabels, view.Labels) {
			view.Add(p)
		}
	}
}

// ruleKey returns a key that is equal for NetworkPolicy rules with the same peers and ports.
func ruleKey(r *policy.Rule) string {
	key := fmt.Sprint(r.Everybody, r.Networks.Blocks)
	for _, s := range r.Pods {
		key += " " + s.Key
	}
	for _, p := range r.Ports {
		key += fmt.Sprint(" ", p.Protocol, " ", p, " ", p.Name)
	}
	return key
}

// addEgressRule adds the egress rule r to c.ToAddresses, c.ToDomains and c.ToPods, depending on which kinds of peers
// the rule has. It also adds the rule to the field PeerOf of each Pod that the rule selects as a peer. The argument
// subjects has the Pods whose egress the rule controls. The result is the entry that was added.
func (c *Cluster) addEgressRule(r *policy.Rule, subjects bitset.Set) *EgressRule {
	x := &EgressRule{r, subjects}
	if r.Everybody || r.MayMatch > policy.Nobody || len(r.Nodes) > 0 || !r.Networks.IsEmpty() {
		c.ToAddresses = append(c.ToAddresses, x)
	}
	if len(r.Domains) > 0 {
		c.ToDomains = append(c.ToDomains, x)
	}
	if len(r.Pods) > 0 {
		c.ToPods = append(c.ToPods, x)
	}
	for i := range c.SelectedBy(r).All() {
		c.EveryPod[i].PeerOf = append(c.EveryPod[i].PeerOf, x)
	}
	return x
}

// Rules returns all ingress rules or all egress rules, as direction d selects, of the policies in c.Enforced.
func (c *Cluster) Rules(d policy.Direction) (out []*policy.Rule) {
	for _, p := range c.Enforced {
		out = append(out, p.Rules[d]...)
	}
	return out
}

// Policies returns the policies that select p and restrict direction d. It returns nil if p is nil or a hostNetwork
// Pod.
func (p *Pod) Policies(d policy.Direction) []*policy.Policy {
	if p == nil || p.View == nil {
		return nil
	}
	return p.View.Policies[d]
}

// IsComputed reports whether a Cilium or Calico policy restricts the Pod in direction d. The simulated switches do not
// enforce such a policy, so its verdicts are computed from the rules instead of observed with packets.
func (p *Pod) IsComputed(d policy.Direction) bool {
	return slices.ContainsFunc(p.Policies(d), func(q *policy.Policy) bool { return q.Computed })
}

// IngressRules returns the ingress rules of all policies that select at least one Pod of w.
func (w *Workload) IngressRules() (out []*policy.Rule) {
	seen := map[*policy.Policy]bool{}
	for _, p := range w.Pods {
		for _, selecting := range p.Policies(policy.Ingress) {
			if !seen[selecting] {
				seen[selecting], out = true, append(out, selecting.Rules[policy.Ingress]...)
			}
		}
	}
	return out
}

// HasIngressPolicy reports whether any policy restricts ingress to the first Pod of w. w may be nil.
func (w *Workload) HasIngressPolicy() bool {
	return w != nil && len(w.Pods[0].Policies(policy.Ingress)) > 0
}
