package reach

import (
	"fmt"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/internal/netpol"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// index says which Pods each policy and each rule is about. It is worked out once, so that the cost of a target
// follows the rules that concern it.
type index struct {
	// all are the enforced policies in the order of evaluation, and foreign those of other network plugins.
	all, foreign []*policy.Policy
	selected     map[string]set // by the key of a selector
	// byLabel has Pods by "KEY=VALUE".
	byLabel     map[string][]*pod
	byNamespace map[string][]*pod
	// isolated are the Pods that a NetworkPolicy selects for egress, restricted those that any enforced policy does,
	// and underForeign those that a policy of another network plugin may.
	isolated, restricted, underForeign set
	// The egress rules, by their kinds of peers. toAddresses may match an address that no selector does.
	toPods, toAddresses, toDomains []*exitRule
	// overBudget has the Pods of each namespace whose rules a node may refuse.
	overBudget []set
	// singlePods is set if a policy selects Pods of a StatefulSet one by one.
	singlePods bool
}

// exitRule is an egress rule with the Pods that have it. Equal rules of NetworkPolicies are one.
type exitRule struct {
	*policy.Rule
	subjects set
}

// members returns the Pods that a selector takes. Policies do not see Pods that use their node's network.
func (c *cluster) members(s *policy.Selector) set {
	if found, ok := c.index.selected[s.Key]; ok {
		return found
	}
	candidates := c.everyPod
	if s.Namespace != "" {
		candidates = c.index.byNamespace[s.Namespace]
	}
	needs, _ := s.Pods.Requirements()
	for _, r := range needs {
		if values := r.ValuesUnsorted(); len(values) == 1 && policy.IsPositive(r) {
			if with := c.index.byLabel[r.Key()+"="+values[0]]; len(with) < len(candidates) {
				candidates = with
			}
		}
		c.index.singlePods = c.index.singlePods || r.Key() == podNameLabel || r.Key() == podIndexLabel
	}
	var found set
	for _, p := range candidates {
		if p.view != nil && s.Matches(p.view) {
			found.add(p.index)
		}
	}
	c.index.selected[s.Key] = found
	return found
}

// selectedBy returns the Pods that the selectors of a rule take.
func (c *cluster) selectedBy(r *policy.Rule) (out set) {
	for _, s := range r.Pods {
		out = out.or(c.members(s))
	}
	return out
}

// indexPolicies notes at each Pod which policies select it, and which egress rules lead to it.
func (c *cluster) indexPolicies() {
	c.index = index{selected: map[string]set{}, byLabel: map[string][]*pod{}, byNamespace: map[string][]*pod{}}
	c.translate()
	for _, p := range c.everyPod {
		c.index.byNamespace[p.Namespace] = append(c.index.byNamespace[p.Namespace], p)
		for k, v := range p.Labels {
			c.index.byLabel[k+"="+v] = append(c.index.byLabel[k+"="+v], p)
		}
		if p.kind.hostNetwork {
			continue
		}
		p.view = &policy.Pod{Namespace: p.Namespace, NamespaceLabels: c.namespaces[p.Namespace], Labels: p.Labels}
		for _, q := range p.ports {
			p.view.Ports = append(p.view.Ports,
				policy.PortRange{Protocol: q.Protocol, First: q.Port, Last: q.Port, Name: q.Name})
		}
		if c.addForeign(p.view); len(p.view.Policies[policy.Egress]) > 0 {
			c.index.underForeign.add(p.index)
		}
	}
	equal, counted := map[string]*exitRule{}, map[string]bool{}
	for _, p := range c.index.all {
		subjects := c.members(p.Subject)
		for i := range subjects.all() {
			c.everyPod[i].view.Add(p)
		}
		if p.Restricts[policy.Egress] {
			c.index.restricted = c.index.restricted.or(subjects)
		}
		if p.Restricts[policy.Egress] && p.Tier == policy.Namespaced {
			c.index.isolated = c.index.isolated.or(subjects)
		}
		for _, r := range p.Rules[policy.Ingress] {
			c.selectedBy(r) // for singlePods
		}
		for _, r := range p.Rules[policy.Egress] {
			switch key := ruleKey(r); {
			case p.Tier != policy.Namespaced:
				c.addExitRule(r, subjects)
			case equal[key] == nil:
				equal[key] = c.addExitRule(r, subjects)
			default:
				equal[key].subjects = equal[key].subjects.or(subjects)
			}
		}
		if namespace := p.Subject.Namespace; namespace != "" && !subjects.empty() && !counted[namespace] {
			counted[namespace] = true
			subject := netpol.Connection{From: netpol.End{Pod: c.everyPod[subjects.first()].name}}
			if c.policies.MayExceedBudget(netpol.Egress, subject) {
				c.index.overBudget = append(c.index.overBudget, c.members(policy.PodsIn(namespace, nil)))
			}
		}
	}
}

func (c *cluster) translate() {
	if c.policies != nil {
		for _, o := range list[*networkingv1.NetworkPolicy](c, kube.KindNetworkPolicy) {
			c.index.all = append(c.index.all, policy.OfNetworkPolicy(o))
		}
		for _, o := range list[*policyv1beta1.ClusterNetworkPolicy](c, kube.KindClusterNetworkPolicy) {
			c.index.all = append(c.index.all, policy.OfClusterNetworkPolicy(o))
		}
		slices.SortStableFunc(c.index.all, policy.Compare)
	}
	if c.Plan != nil {
		for _, f := range c.Plan.Foreign {
			c.index.foreign = append(c.index.foreign,
				&policy.Policy{ID: f.ID, Tier: policy.Foreign, Restricts: [2]bool{f.Ingress, f.Egress}})
		}
	}
}

func (c *cluster) addForeign(view *policy.Pod) {
	for i, p := range c.index.foreign {
		if c.Plan.Foreign[i].MaySelect(view.Namespace, view.NamespaceLabels, view.Labels) {
			view.Add(p)
		}
	}
}

// ruleKey is the same for rules of NetworkPolicies that match the same connections.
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

func (c *cluster) addExitRule(r *policy.Rule, subjects set) *exitRule {
	x := &exitRule{r, subjects}
	if r.Everybody || len(r.Nodes) > 0 || !r.Networks.IsEmpty() {
		c.index.toAddresses = append(c.index.toAddresses, x)
	}
	if len(r.Domains) > 0 {
		c.index.toDomains = append(c.index.toDomains, x)
	}
	if len(r.Pods) > 0 {
		c.index.toPods = append(c.index.toPods, x)
	}
	for i := range c.selectedBy(r).all() {
		c.everyPod[i].entries = append(c.everyPod[i].entries, x)
	}
	return x
}

// rules returns all rules of one direction.
func (c *cluster) rules(d policy.Direction) (out []*policy.Rule) {
	for _, p := range c.index.all {
		out = append(out, p.Rules[d]...)
	}
	return out
}

// policies returns those that may deny the connections of a Pod, which may be nil, in one direction.
func (p *pod) policies(d policy.Direction) []*policy.Policy {
	if p == nil || p.view == nil {
		return nil
	}
	return p.view.Policies[d]
}

// ingressRules returns the rules of the policies that select any Pod of a workload.
func (w *workload) ingressRules() (out []*policy.Rule) {
	seen := map[*policy.Policy]bool{}
	for _, p := range w.pods {
		for _, guard := range p.policies(policy.Ingress) {
			if !seen[guard] {
				seen[guard], out = true, append(out, guard.Rules[policy.Ingress]...)
			}
		}
	}
	return out
}

// isGuarded reports whether a policy may deny connections to a workload, which may be nil.
func (w *workload) isGuarded() bool { return w != nil && len(w.pods[0].policies(policy.Ingress)) > 0 }
