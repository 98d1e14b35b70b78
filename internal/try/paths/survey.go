package paths

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/facts"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// Survey finds the facts of some clusters, the newest first. All get the same neighbours, and are dialled at the same
// addresses and ports. It adds the rules of host ports to their nodes.
func Survey(clusters ...*Dialler) error {
	if len(clusters) == 2 {
		pairBarePods(clusters[0], clusters[1])
	}
	first := clusters[0]
	if first.Namespace != "" &&
		!slices.ContainsFunc(clusters, func(c *Dialler) bool { return c.Namespaces[c.Namespace] != nil }) {
		return fmt.Errorf("--namespace: found %q, in which there is nothing", first.Namespace)
	}
	every := func(is func(*Dialler) bool) bool {
		return !slices.ContainsFunc(clusters, func(c *Dialler) bool { return !is(c) })
	}
	q := &asked{ports: map[string][]policy.PortRange{}, declared: map[string][]policy.PortRange{},
		networks: map[string][]netip.Prefix{},
		ruled:    map[string][]policy.PortRange{}, everyPort: first.Expect != nil || len(clusters) > 1}
	planned := every(func(c *Dialler) bool { return c.Plan != nil && len(c.Nodes) > 0 && c.Outside != nil })
	q.policies = !every(func(c *Dialler) bool { return c.Policies == nil && (c.Plan == nil || c.Plan.Foreign == nil) })
	// Time passes while Pods start, in which agents would repair the differences of a bundle.
	if planned && (q.policies || first.Expect != nil) && every((*Dialler).alike) {
		pods, beyond := model.FindNeighbours(censuses(clusters), first.Expect != nil)
		for _, c := range clusters {
			c.Across = q.policies
			c.NotAssumed += beyond
			if c.Expect == nil {
				c.MoveIn(pods...)
			} else {
				c.MoveIn(slices.Concat(pods, c.IdlePods())...)
			}
		}
	}
	rules := first.Expect.Rules()
	for _, c := range clusters {
		c.ask(q)
		q.egress = q.egress || c.RestrictsEgress() || c.ExitNetworks() != nil
		rules[policy.Egress] = append(rules[policy.Egress], c.ExitNetworks()...)
		for _, svc := range model.List[*corev1.Service](c.Cluster, kube.KindService) {
			if admitted := sourceRanges(svc); !admitted.IsEmpty() {
				id := "Service " + model.Key(svc)
				q.networks[id] = append(q.networks[id], admitted.Prefixes()...)
				rules[policy.Ingress] = append(rules[policy.Ingress], &policy.Rule{Networks: admitted})
			}
		}
		for d := range rules {
			rules[d] = append(rules[d], c.Rules(policy.Direction(d))...)
		}
	}
	q.egress = planned && (q.egress || first.Expect != nil)
	if planned && q.policies {
		q.absent = model.FindAbsent(censuses(clusters), q.everyPort)
	}
	var regions []*model.Region
	if planned && (q.egress ||
		slices.ContainsFunc(rules[policy.Ingress], func(r *policy.Rule) bool { return !r.Networks.IsEmpty() })) {
		regions = model.FindRegions(censuses(clusters), rules)
	}
	if q.egress {
		findDomains(q, clusters, rules[policy.Egress], regions)
	}
	for _, c := range clusters {
		c.asked, c.Domains, c.HasPolicies = q, q.domains, q.policies
		if regions != nil {
			c.connectInternet(regions)
		}
		if c.findFacts(); c.Err != nil {
			return c.Err
		}
	}
	// A client that is no Pod is never gone, so the newest cluster has those of all.
	for _, c := range clusters[1:] {
		for _, old := range c.Clients {
			if same := *old; old.Workload == nil && first.ClientByID[old.ID] == nil {
				first.AddClient(&same)
			}
		}
	}
	return nil
}

// asked is what the policies of all clusters name, so that each is dialled alike. The maps are by a workload's name.
type asked struct {
	// policies is set if there are any, and egress if connections that leave are worth telling apart.
	policies, egress bool
	// singlePods is set if a policy selects Pods of a StatefulSet one by one.
	singlePods bool
	// ports are those that rules name, and declared those that the Pods do.
	ports, declared map[string][]policy.PortRange
	// networks are those that ingress rules name, and by the ID of a Service those that its load balancer admits.
	networks map[string][]netip.Prefix
	domains  []*names.Domain
	// everyPort is set if the lines of a workload must cover all its ports. ruled then has the ports of all rules that
	// may apply to it.
	everyPort bool
	ruled     map[string][]policy.PortRange
	absent    model.AbsentPods
}

func (c *Dialler) ask(q *asked) {
	q.singlePods = q.singlePods || c.SinglePods
	for _, w := range c.Workloads {
		var ports, ruled []policy.PortRange
		for _, r := range w.IngressRules() {
			ports = append(ports, r.Ports...)
			q.networks[w.Name] = append(q.networks[w.Name], r.Networks.Prefixes()...)
		}
		seen := map[*model.ExitRule]bool{}
		for _, p := range w.Pods {
			for _, x := range p.Entries {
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
			if q.everyPort {
				ruled = append(ruled, c.portsByAddress(p, seen)...)
			}
		}
		q.ports[w.Name] = append(q.ports[w.Name], ports...)
		if q.everyPort {
			q.ruled[w.Name] = slices.Concat(q.ruled[w.Name], ports, ruled)
		}
		for _, port := range w.Pods[0].Ports {
			q.declared[w.Name] = append(q.declared[w.Name], policy.Port(port.Port, port.Protocol))
		}
		q.ports[w.Name] = append(q.ports[w.Name], c.Expect.PortsTo(w)...)
	}
}

// portsByAddress returns the ports of the egress rules that may match an address of a Pod. It skips the rules that were
// seen, and marks the others.
func (c *Dialler) portsByAddress(p *model.Pod, seen map[*model.ExitRule]bool) (out []policy.PortRange) {
	for _, ip := range p.Addresses {
		peer := c.Real(model.End{Addr: ip, Pod: p})
		for _, x := range c.ToAddresses {
			if !seen[x] && x.Matches(peer) != policy.No {
				seen[x], out = true, append(out, x.Ports...)
			}
		}
	}
	return out
}

// findFacts dials every target.
func (c *Dialler) findFacts() {
	c.ClientByID, c.ByID, c.LinesOf = map[string]*model.Client{}, map[string]*facts.Line{},
		map[*model.Workload][]*facts.Line{}
	for _, w := range c.Dialling {
		c.AddClient(w.Client)
	}
	if c.Outside != nil {
		c.Anybody = c.AddClient(&model.Client{Kind: model.FromOutside, ID: model.OutsideID, Title: c.OutsideName})
	}
	if c.Expect != nil && c.Regions != nil {
		c.AddClient(&model.Client{Kind: model.FromRouted, ID: model.RoutedID,
			Title: "outside hosts with a route to Pods"})
	}
	c.meetOutside()
	c.dialServices()
	c.servedBy, c.Exposed = map[*model.Workload][]facts.Part{}, map[*model.Workload]bool{}
	for _, l := range c.Lines {
		for i, b := range l.Backends {
			c.servedBy[b.Of] = append(c.servedBy[b.Of], facts.Part{Line: l, Backend: &l.Backends[i]})
		}
	}
	c.routes()
	c.webhooks()
	for _, w := range c.Workloads {
		if w.Assumed == nil || w.Assumed.Server {
			c.workload(w)
		}
	}
	for _, l := range c.Lines {
		if l.Of(c.Anybody) != nil {
			c.Exposed[l.Workload] = true
			for _, b := range l.Backends {
				c.Exposed[b.Of] = true
			}
		}
	}
	c.toAbsent()
	c.apiServer()
	c.dialDomains()
	c.egress()
	c.findIdleEgresses()
	c.findNeeds()
	c.findLookups()
	if c.podsByAddress {
		c.Assumptions = append(c.Assumptions, "an ipBlock or a network matches the addresses of Pods, too, and some "+
			"connections between Pods are allowed by that alone; Cilium does not match Pods that way")
	}
	c.noteOnlyIPv4()
}

// pairBarePods has two clusters group their Pods without an owner alike.
func pairBarePods(a, b *Dialler) {
	labelsOf := func(c *Dialler) map[string]labels.Set {
		out := map[string]labels.Set{}
		for _, p := range c.EveryPod {
			if p.Object() == "Pod "+p.Key && c.GivenAs(p.Object()) == p.Object() {
				out[p.Key] = p.Labels
			}
		}
		return out
	}
	if a.OtherLabels, b.OtherLabels = labelsOf(b), labelsOf(a); len(a.OtherLabels)+len(b.OtherLabels) > 0 {
		a.Read(a.Source)
		b.Read(b.Source)
	}
}

// findNeeds finds the lines of the Services and hosts that containers are configured to dial.
func (c *Dialler) findNeeds() {
	if c.Plan == nil {
		return
	}
	of := c.ByObject()
	for _, n := range c.Plan.Needs {
		if w, svc := of[n.Of], c.ServiceAt[n.Namespace+"/"+n.Service]; w != nil && svc != nil {
			c.Needs = append(c.Needs, facts.Need{Need: n, From: w, To: svc, Lines: c.Needed(svc, n.Port)})
		}
	}
	for _, n := range c.HostNeeds() {
		isOther := func(l *facts.Line) bool {
			return l.Domain == nil || l.Domain.Entry != n.Host ||
				n.Port != 0 && !l.Port.Has(uint16(n.Port), corev1.ProtocolTCP)
		}
		c.Needs = append(c.Needs, facts.Need{Need: n.Need, From: n.From,
			Lines: slices.DeleteFunc(slices.Clone(c.Lines), isOther)})
	}
	for _, n := range c.Needs {
		for _, l := range n.Lines {
			if n.Port != 0 || n.To != nil && len(n.Lines) == 1 {
				l.Needing.Add(n.From.Client.Index)
			}
		}
	}
}

// noteOnlyIPv4 notes that IPv6 was not tested, if a policy denies all of IPv4 and leaves IPv6 open.
func (c *Dialler) noteOnlyIPv4() {
	var ids []string
	for _, p := range c.Enforced {
		denies := func(all netip.Prefix) bool {
			isAll := func(b policy.Block) bool { return b.CIDR == all }
			return slices.ContainsFunc(p.Rules[policy.Egress],
				func(r *policy.Rule) bool {
					return r.Action == policy.Deny && slices.ContainsFunc(r.Networks.Blocks, isAll)
				})
		}
		if !c.Families[1] && denies(policy.Everywhere[0]) && !denies(policy.Everywhere[1]) {
			ids = append(ids, p.ID)
		}
	}
	if ids != nil && c.Plan != nil {
		c.Assumptions = append(c.Assumptions, "the cluster has no IPv6, so only IPv4 was tested; the Deny for "+
			"0.0.0.0/0 in "+lists.Some(ids)+" does not cover ::/0")
	}
}
