package reach

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	operators "k8s.io/apimachinery/pkg/selection"

	"towtank/internal/netpol"
)

// index says which Pods each policy and each rule is about. It is worked out once, so that the cost of a target
// follows the rules that concern it.
type index struct {
	all      []*policy
	selected map[string]set // by the key of a selection
	// byLabel has Pods by "KEY=VALUE".
	byLabel     map[string][]*pod
	byNamespace map[string][]*pod
	// isolated are the Pods that a NetworkPolicy selects for egress, and restricted those that any policy does.
	isolated, restricted set
	// toAddresses are the egress rules that may match an address that no selector does.
	toAddresses []*exitRule
	toDomains   []*exitRule
	sources     map[*rule]*sources
	// overBudget has the Pods of each namespace whose rules a node may refuse.
	overBudget []set
}

// exitRule is an egress rule with the Pods that have it. Equal rules of NetworkPolicies are one.
type exitRule struct {
	*rule
	subjects set
}

// sources are the Pods that an ingress rule admits: by its selectors, and by its networks.
type sources struct {
	selected  set
	addressed [2]set // by IP family
	doubtful  [2]set // those whose real addresses may match otherwise than their simulated ones
}

// members returns the Pods that a selection takes. Policies do not see Pods that use their node's network.
func (c *cluster) members(s *selection) set {
	if found, ok := c.index.selected[s.key]; ok {
		return found
	}
	candidates := c.everyPod
	if s.namespace != "" {
		candidates = c.index.byNamespace[s.namespace]
	}
	needs, _ := s.pods.Requirements()
	for _, r := range needs {
		if values := r.ValuesUnsorted(); len(values) == 1 && isPositive(r) {
			if with := c.index.byLabel[r.Key()+"="+values[0]]; len(with) < len(candidates) {
				candidates = with
			}
		}
	}
	var found set
	for _, p := range candidates {
		if !p.kind.hostNetwork && s.inNamespace(p.Namespace, c.namespaces[p.Namespace]) &&
			s.pods.Matches(labels.Set(p.Labels)) {
			found.add(p.index)
		}
	}
	c.index.selected[s.key] = found
	return found
}

// isPositive reports whether a requirement needs a label to be there.
func isPositive(r labels.Requirement) bool {
	return slices.Contains([]operators.Operator{operators.Equals, operators.In, operators.Exists}, r.Operator())
}

func (s *selection) inNamespace(name string, has labels.Set) bool {
	if s.namespace != "" {
		return s.namespace == name
	}
	return s.namespaces.Matches(has)
}

// indexPolicies notes at each Pod which policies select it, and which egress rules lead to it.
func (c *cluster) indexPolicies() {
	c.index = index{selected: map[string]set{}, byLabel: map[string][]*pod{}, byNamespace: map[string][]*pod{},
		sources: map[*rule]*sources{}}
	for _, p := range c.everyPod {
		c.index.byNamespace[p.Namespace] = append(c.index.byNamespace[p.Namespace], p)
		for k, v := range p.Labels {
			c.index.byLabel[k+"="+v] = append(c.index.byLabel[k+"="+v], p)
		}
	}
	if c.policies == nil {
		return
	}
	c.index.all = readPolicies(c)
	equal, counted := map[string]*exitRule{}, map[string]bool{}
	for _, p := range c.index.all {
		subjects := c.members(p.subject)
		for i := range subjects.all() {
			if p.restrict[ingress] {
				c.everyPod[i].guards = append(c.everyPod[i].guards, p)
			}
		}
		if p.restrict[egress] {
			c.index.restricted = c.index.restricted.or(subjects)
		}
		if p.restrict[egress] && !p.cluster {
			c.index.isolated = c.index.isolated.or(subjects)
		}
		for _, r := range p.rules[egress] {
			if key := r.key(); p.cluster || equal[key] == nil {
				x := c.addExitRule(r, subjects)
				if !p.cluster {
					equal[key] = x
				}
			} else {
				equal[key].subjects = equal[key].subjects.or(subjects)
			}
		}
		if namespace := p.subject.namespace; !p.cluster && !subjects.empty() && !counted[namespace] {
			counted[namespace] = true
			subject := netpol.Connection{From: netpol.End{Pod: c.everyPod[subjects.first()].name}}
			if c.policies.MayExceedBudget(netpol.Egress, subject) {
				c.index.overBudget = append(c.index.overBudget, c.members(podsIn(namespace, nil)))
			}
		}
	}
}

func (c *cluster) addExitRule(r *rule, subjects set) *exitRule {
	x := &exitRule{r, subjects}
	if r.everybody || r.nodes || len(r.networks) > 0 {
		c.index.toAddresses = append(c.index.toAddresses, x)
	}
	if len(r.domains) > 0 {
		c.index.toDomains = append(c.index.toDomains, x)
	}
	var peers set
	for _, s := range r.pods {
		peers = peers.or(c.members(s))
	}
	for i := range peers.all() {
		c.everyPod[i].entries = append(c.everyPod[i].entries, x)
	}
	return x
}

func (c *cluster) sourcesOf(r *rule) *sources {
	s := c.index.sources[r]
	if s != nil {
		return s
	}
	s = &sources{}
	c.index.sources[r] = s
	for _, peer := range r.pods {
		s.selected = s.selected.or(c.members(peer))
	}
	if len(r.networks) == 0 {
		return s
	}
	doubtful := c.doubter(r.networks)
	for _, p := range c.senders {
		for _, ip := range p.addresses {
			if r.networks.contains(ip) {
				s.addressed[familyOf(ip)].add(p.index)
			}
			if doubtful(p, ip) {
				s.doubtful[familyOf(ip)].add(p.index)
			}
		}
	}
	return s
}

func familyOf(ip netip.Addr) int {
	if ip.Is6() {
		return 1
	}
	return 0
}

// destination is where a connection comes to: an endpoint, a port of a Pod, or an address outside.
type destination struct {
	at       netip.AddrPort
	protocol corev1.Protocol
	// anywhere is set if the address only stands for that of the API server, which the input does not have.
	anywhere bool
}

// access is what policies make of the connections to a destination.
type access struct {
	// splits are sets of Pods. Two Pods that are in the same ones get the same verdict.
	splits []set
	// doubted has, by direction, the Pods whose verdict rests on an address that the simulation has made up, and
	// doubts says so.
	doubted [2]set
	doubts  [2]*cause
	// byAddress is set if an ingress rule names networks, and fromNodes if it is doubtful whether they have the nodes.
	byAddress bool
	fromNodes *cause
}

func (c *cluster) accessTo(d destination) *access {
	a := c.accesses[d]
	if a != nil {
		return a
	}
	a = &access{}
	c.accesses[d] = a
	if c.policies != nil {
		server := c.podAt[d.at.Addr()]
		c.leaving(a, d, server)
		if server != nil {
			c.entering(a, d, server)
		}
		a.splits = append(append(a.splits, a.doubted[:]...), c.index.overBudget...)
	}
	return a
}

// admitsByAddress reports whether an ingress rule of some destination names networks.
func (c *cluster) admitsByAddress(to []destination) bool {
	return slices.ContainsFunc(to, func(d destination) bool { return c.accessTo(d).byAddress })
}

// leaving adds what the egress rules of all clients say of a destination.
func (c *cluster) leaving(a *access, d destination, server *pod) {
	var allowed, certain, doubted, byCluster set
	note := func(x *exitRule, matches, doubtful bool) {
		switch {
		case x.of.cluster && (matches || x.nodes):
			a.splits = append(a.splits, x.subjects)
		case matches:
			if allowed = allowed.or(x.subjects); !doubtful {
				certain = certain.or(x.subjects)
			}
		}
		if doubtful && x.of.cluster {
			byCluster = byCluster.or(x.subjects)
		} else if doubtful {
			doubted = doubted.or(x.subjects)
		}
	}
	if server != nil {
		for _, x := range server.entries {
			if x.at(d.at.Port(), d.protocol, server) {
				note(x, true, false)
			}
		}
	}
	selected := allowed
	for _, x := range c.index.toAddresses {
		if x.at(d.at.Port(), d.protocol, server) {
			note(x, x.everybody || x.networks.contains(d.at.Addr()), !x.everybody && c.doubtfulAt(x, d, server))
			if x.everybody {
				selected = selected.or(x.subjects)
			}
		}
	}
	a.splits = append(a.splits, c.index.isolated, allowed)
	a.doubted[egress] = doubted.without(certain).or(byCluster)
	if !a.doubted[egress].empty() {
		a.doubts[egress] = c.madeUp(d, server)
	}
	if server != nil && !certain.without(selected).empty() {
		c.podsByAddress = true
	}
}

// entering adds what the ingress rules of a Pod say of all clients.
func (c *cluster) entering(a *access, d destination, server *pod) {
	var allowed, selected, certain, doubted set
	var fromNodes *rule
	open, family := false, familyOf(d.at.Addr())
	for _, p := range server.guards {
		for _, r := range p.rules[ingress] {
			if !r.at(d.at.Port(), d.protocol, server) {
				continue
			}
			s := c.sourcesOf(r)
			if p.cluster {
				a.splits = append(a.splits, s.selected)
				continue
			}
			open, a.byAddress = open || r.everybody, a.byAddress || len(r.networks) > 0
			allowed, selected = allowed.or(s.selected).or(s.addressed[family]), selected.or(s.selected)
			certain = certain.or(s.addressed[family].without(s.doubtful[family]))
			if doubted = doubted.or(s.doubtful[family]); a.doubts[ingress] == nil && !s.doubtful[family].empty() {
				a.doubts[ingress] = c.madeUpSources(r)
			}
			if len(r.networks) > 0 && fromNodes == nil && c.doubtfulNodes(r.networks, d.at.Addr().Is6()) {
				fromNodes = r
			}
		}
	}
	if open {
		a.byAddress = false
		return
	}
	a.splits, a.doubted[ingress] = append(a.splits, allowed), doubted.without(certain).without(selected)
	if fromNodes != nil {
		a.fromNodes = c.madeUpSources(fromNodes)
	}
	if !certain.without(selected).without(c.onNodes).empty() {
		c.podsByAddress = true
	}
}
