package paths

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

// Survey tests all connections in each of the given clusters, and fills in the Facts of each. When versions of a
// cluster are compared, the newest must come first. All clusters get the same additional test Pods, and are tested at
// the same addresses and ports, so that their Facts can be compared.
func Survey(clusters ...*Dialler) error {
	if len(clusters) == 2 {
		pairBarePods(clusters[0], clusters[1])
	}
	first := clusters[0]
	hasNamespace := func(c *Dialler) bool { return c.Cluster.Namespaces[c.Cluster.Namespace] != nil }
	if first.Cluster.Namespace != "" && !slices.ContainsFunc(clusters, hasNamespace) {
		return fmt.Errorf("--namespace: found %q, in which there is nothing", first.Cluster.Namespace)
	}
	every := func(is func(*Dialler) bool) bool {
		return !slices.ContainsFunc(clusters, func(c *Dialler) bool { return !is(c) })
	}
	scope := &surveyScope{namedPorts: map[string][]policy.PortRange{}, declaredPorts: map[string][]policy.PortRange{},
		networks:  map[string][]netip.Prefix{},
		rulePorts: map[string][]policy.PortRange{}, everyPort: first.Expect != nil || len(clusters) > 1}
	planned := every(func(c *Dialler) bool { return c.Plan != nil && len(c.Nodes) > 0 && c.Outside != nil })
	scope.hasPolicies = !every(func(c *Dialler) bool {
		return c.Cluster.Policies == nil && (c.Plan == nil || c.Plan.Foreign == nil)
	})
	// Time passes while Pods start, in which agents would repair the differences of a bundle.
	if planned && (scope.hasPolicies || first.Expect != nil) && every((*Dialler).nodesAreUniform) {
		startAssumedPods(clusters, scope)
	}
	rules := collectRules(clusters, scope)
	scope.testsEgress = planned && (scope.testsEgress || first.Expect != nil)
	if planned && scope.hasPolicies {
		scope.absent = model.FindAbsent(modelsOf(clusters), scope.everyPort)
	}
	var regions []*model.Region
	if planned && (scope.testsEgress ||
		slices.ContainsFunc(rules[policy.Ingress], func(r *policy.Rule) bool { return !r.Networks.IsEmpty() })) {
		regions = model.FindRegions(modelsOf(clusters), rules)
	}
	if scope.testsEgress {
		findDomains(scope, clusters, rules[policy.Egress], regions)
	}
	for _, c := range clusters {
		c.scope = scope
		c.Facts.Domains = scope.domains
		c.Facts.HasPolicies = scope.hasPolicies
		if regions != nil {
			c.connectInternet(regions)
		}
		c.findFacts()
		if c.Err != nil {
			return c.Err
		}
	}
	// A client that is not a workload exists regardless of the input, so the newest cluster gets those of all clusters.
	for _, c := range clusters[1:] {
		for _, old := range c.Facts.Clients {
			if same := *old; old.Workload == nil && first.Facts.ClientByID[old.ID] == nil {
				first.Facts.AddClient(&same)
			}
		}
	}
	return nil
}

// startAssumedPods adds Pods to the simulations that are needed to test the policies, but that the input manifests do
// not contain. Every cluster gets the same Pods.
//
// If the user has stated expected results for a cluster, that cluster also gets one Pod for each workload that has no
// Pods, such as a Deployment with zero replicas.
func startAssumedPods(clusters []*Dialler, scope *surveyScope) {
	pods, skipped := model.FindAssumedPods(modelsOf(clusters), clusters[0].Expect != nil)
	for _, c := range clusters {
		c.Cluster.Across = scope.hasPolicies
		c.Facts.NotAssumed += skipped
		if c.Expect == nil {
			c.StartPods(pods...)
		} else {
			c.StartPods(slices.Concat(pods, c.Cluster.IdlePods())...)
		}
	}
}

// collectRules returns the ingress and egress rules whose networks, domain names and ports must be tested. The result
// is indexed by policy.Direction. It has the policy rules of all clusters. It also has dummy rules for the user's
// expectations, for the destinations of Egress objects, and for loadBalancerSourceRanges.
//
// collectRules also records in the argument scope which ports and client networks to test for each target.
func collectRules(clusters []*Dialler, scope *surveyScope) [2][]*policy.Rule {
	rules := clusters[0].Expect.Rules()
	for _, c := range clusters {
		c.extendScope(scope)
		scope.testsEgress = scope.testsEgress || c.Cluster.RestrictsEgress() || c.Cluster.EgressNetworkRules() != nil
		rules[policy.Egress] = append(rules[policy.Egress], c.Cluster.EgressNetworkRules()...)
		for _, svc := range model.List[*corev1.Service](c.Cluster, kube.KindService) {
			if admitted := sourceRanges(svc); !admitted.IsEmpty() {
				id := "Service " + model.Key(svc)
				scope.networks[id] = append(scope.networks[id], admitted.Prefixes()...)
				rules[policy.Ingress] = append(rules[policy.Ingress], &policy.Rule{Networks: admitted})
			}
		}
		for d := range rules {
			rules[d] = append(rules[d], c.Cluster.Rules(policy.Direction(d))...)
		}
	}
	return rules
}

// surveyScope collects the ports, networks and names that the policies of all compared clusters mention, so that each
// cluster is tested with the same ones. The maps are keyed by Workload.Name.
type surveyScope struct {
	// hasPolicies is set if any cluster has policies. testsEgress is set if outside destinations are tested region by
	// region.
	hasPolicies, testsEgress bool
	// singlePods is set if a policy selects individual Pods of a StatefulSet.
	singlePods bool
	// namedPorts are the ports that rules and expectations name. declaredPorts are the ports that the Pods declare.
	namedPorts, declaredPorts map[string][]policy.PortRange
	// networks has the networks that ingress rules name. Under the ID of a Service, it has its
	// loadBalancerSourceRanges.
	networks map[string][]netip.Prefix
	domains  []*names.Domain
	// everyPort is set if the Lines of a workload must cover all its ports. rulePorts then has the ports of all rules
	// that may apply to the workload.
	everyPort bool
	rulePorts map[string][]policy.PortRange
	absent    model.AbsentPods
}

// extendScope records in the argument scope which ports and client CIDRs must be tested for each workload of c.Cluster.
// The CIDRs come from ingress rules. The ports come from policy rules, from the Pods' container ports, and from the
// user's expectations.
func (c *Dialler) extendScope(scope *surveyScope) {
	scope.singlePods = scope.singlePods || c.Cluster.SinglePods
	for _, w := range c.Cluster.Workloads {
		var ports, ruled []policy.PortRange
		for _, r := range w.IngressRules() {
			ports = append(ports, r.Ports...)
			scope.networks[w.Name] = append(scope.networks[w.Name], r.Networks.Prefixes()...)
		}
		seen := map[*model.EgressRule]bool{}
		for _, p := range w.Pods {
			for _, x := range p.PeerOf {
				if seen[x] {
					continue
				}
				seen[x], ruled = true, append(ruled, x.Ports...)
				// A rule for whole namespaces says little about a Pod that declares its ports.
				if len(p.Ports) == 0 || slices.ContainsFunc(x.Pods,
					func(s *policy.Selector) bool { return !s.Pods.Empty() }) {
					ports = append(ports, x.Ports...)
				}
			}
			if scope.everyPort {
				ruled = append(ruled, c.portsByAddress(p, seen)...)
			}
		}
		scope.namedPorts[w.Name] = append(scope.namedPorts[w.Name], ports...)
		if scope.everyPort {
			scope.rulePorts[w.Name] = slices.Concat(scope.rulePorts[w.Name], ports, ruled)
		}
		for _, port := range w.Pods[0].Ports {
			scope.declaredPorts[w.Name] = append(scope.declaredPorts[w.Name], policy.Port(port.Port, port.Protocol))
		}
		scope.namedPorts[w.Name] = append(scope.namedPorts[w.Name], c.Expect.PortsTo(w)...)
	}
}

// portsByAddress returns the ports of the egress rules that may match Pod p as a destination by one of its IP
// addresses. It skips the rules that are in the given set, and adds the matching rules to that set.
func (c *Dialler) portsByAddress(p *model.Pod, seen map[*model.EgressRule]bool) (out []policy.PortRange) {
	for _, ip := range p.Addresses {
		peer := c.Cluster.Real(model.End{Addr: ip, Pod: p})
		for _, x := range c.Cluster.ToAddresses {
			if !seen[x] && x.Matches(peer) != policy.No {
				seen[x], out = true, append(out, x.Ports...)
			}
		}
	}
	return out
}

// findFacts tests every target from every client, and fills in c.Facts.
func (c *Dialler) findFacts() {
	c.Facts.ClientByID = map[string]*model.Client{}
	c.Facts.ByID = map[string]*facts.Line{}
	c.Facts.LinesOf = map[*model.Workload][]*facts.Line{}
	for _, w := range c.Cluster.Dialling {
		c.Facts.AddClient(w.Client)
	}
	if c.Outside != nil {
		c.Facts.OutsideClient = c.Facts.AddClient(&model.Client{Kind: model.FromOutside, ID: model.OutsideID,
			Title: c.Cluster.OutsideName})
	}
	if c.Expect != nil && c.Facts.Regions != nil {
		c.Facts.AddClient(&model.Client{Kind: model.FromRouted, ID: model.RoutedID,
			Title: "outside hosts with a route to Pods"})
	}
	c.resolveOutsideMACs()
	c.dialServices()
	c.servedBy = map[*model.Workload][]facts.Part{}
	c.Facts.Exposed = map[*model.Workload]bool{}
	for _, l := range c.Facts.Lines {
		for i, b := range l.Backends {
			c.servedBy[b.Of] = append(c.servedBy[b.Of], facts.Part{Line: l, Backend: &l.Backends[i]})
		}
	}
	c.addRouteLines()
	c.addWebhookLines()
	for _, w := range c.Cluster.Workloads {
		if w.Assumed == nil || w.Assumed.Server {
			c.addWorkloadLines(w)
		}
	}
	for _, l := range c.Facts.Lines {
		if l.Of(c.Facts.OutsideClient) != nil {
			c.Facts.Exposed[l.Workload] = true
			for _, b := range l.Backends {
				c.Facts.Exposed[b.Of] = true
			}
		}
	}
	c.addAbsentServers()
	c.addAPIServerLine()
	c.dialDomains()
	c.addOutsideLines()
	c.findIdleEgresses()
	c.findNeeds()
	c.findLookups()
	if c.podsByAddress {
		c.Facts.Assumptions = append(c.Facts.Assumptions,
			"an ipBlock or a network matches the addresses of Pods, too, and some "+
				"connections between Pods are allowed by that alone; Cilium does not match Pods that way")
	}
	c.noteOnlyIPv4()
}

// pairBarePods makes the clusters a and b, which are being compared, group their Pods without an owner into the same
// workloads. Such Pods are normally grouped by their labels, which may differ between the clusters. After this call,
// Pods form one workload only if their labels are equal in cluster a, and also equal in cluster b.
func pairBarePods(a, b *Dialler) {
	labelsOf := func(c *Dialler) map[string]labels.Set {
		out := map[string]labels.Set{}
		for _, p := range c.Cluster.EveryPod {
			if p.Object() == "Pod "+p.Key && c.Cluster.InputID(p.Object()) == p.Object() {
				out[p.Key] = p.Labels
			}
		}
		return out
	}
	a.Cluster.OtherLabels, b.Cluster.OtherLabels = labelsOf(b), labelsOf(a)
	if len(a.Cluster.OtherLabels)+len(b.Cluster.OtherLabels) > 0 {
		a.Read(a.Cluster.Source)
		b.Read(b.Cluster.Source)
	}
}

// findNeeds fills in c.Facts.Needs with the Services and hosts that containers are configured to connect to. If the
// configuration gives a port, or only one port of the Service is possible, findNeeds also marks the workload as needing
// that port (see facts.Line.Needing).
func (c *Dialler) findNeeds() {
	if c.Plan == nil {
		return
	}
	of := c.Cluster.ByObject()
	for _, n := range c.Plan.Needs {
		if w, svc := of[n.WorkloadID], c.Facts.ServiceAt[n.Namespace+"/"+n.Service]; w != nil && svc != nil {
			c.Facts.Needs = append(c.Facts.Needs, facts.Need{Need: n, From: w, To: svc,
				Lines: c.Facts.Needed(svc, n.Port)})
		}
	}
	for _, n := range c.Zones.HostNeeds() {
		isOther := func(l *facts.Line) bool {
			return l.Domain == nil || l.Domain.Entry != n.Host ||
				(n.Port != 0 && !l.Port.Has(uint16(n.Port), corev1.ProtocolTCP))
		}
		c.Facts.Needs = append(c.Facts.Needs, facts.Need{Need: n.Need, From: n.From,
			Lines: slices.DeleteFunc(slices.Clone(c.Facts.Lines), isOther)})
	}
	for _, n := range c.Facts.Needs {
		for _, l := range n.Lines {
			if n.Port != 0 || (n.To != nil && len(n.Lines) == 1) {
				l.Needing.Add(n.From.Client.Index)
			}
		}
	}
}

// noteOnlyIPv4 adds a note to c.Facts.Assumptions if the cluster has no IPv6, and a policy denies egress to 0.0.0.0/0
// but not to ::/0.
func (c *Dialler) noteOnlyIPv4() {
	var ids []string
	for _, p := range c.Cluster.Enforced {
		denies := func(all netip.Prefix) bool {
			isAll := func(b policy.Block) bool { return b.CIDR == all }
			return slices.ContainsFunc(p.Rules[policy.Egress],
				func(r *policy.Rule) bool {
					return r.Action == policy.Deny && slices.ContainsFunc(r.Networks.Blocks, isAll)
				})
		}
		if !c.Cluster.Families[1] && denies(policy.Everywhere[0]) && !denies(policy.Everywhere[1]) {
			ids = append(ids, p.ID)
		}
	}
	if ids != nil && c.Plan != nil {
		c.Facts.Assumptions = append(c.Facts.Assumptions,
			"the cluster has no IPv6, so only IPv4 was tested; the Deny for "+
				"0.0.0.0/0 in "+lists.Summarize(ids)+" does not cover ::/0")
	}
}
