package reach

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/scenarios/reason"
	"towtank/scenarios/table"
	"towtank/sim/kube"
)

// Options says what a table is of.
type Options struct {
	// Plan is what the cluster was built by. Without one it is that of a scenario, where anything may have happened to
	// a node or a Pod: none stands for another then, and no neighbours are assumed.
	Plan *plan.Plan
	// Namespace, if set, is the only one whose Pods and Services are tried.
	Namespace string
	// Expect, if set, says which connections must work and which must not.
	Expect *Expectations

	// byName is set if policies with domain names are being suggested.
	byName bool
}

// Find tries who reaches whom in a simulation. It adds the rules of host ports to its nodes, and some neighbours.
func Find(live *scenarios.Live, o Options) (*Table, error) {
	c := newCluster(live, o)
	if err := survey(c); err != nil {
		return nil, err
	}
	c.check(nil)
	return c.t, nil
}

// Compare tries two simulations with the same neighbours, at the same addresses and ports, and says who loses or gains
// a connection. The table is that of the newer one, and its map shows the changes.
func Compare(before, after *scenarios.Live, earlier *plan.Plan, o Options) (*Table, *Changes, error) {
	was := newCluster(before, Options{Plan: earlier, Namespace: o.Namespace, Expect: o.Expect})
	is := newCluster(after, o)
	was.otherLabels, is.otherLabels = is.labelsOfBarePods(), was.labelsOfBarePods()
	if len(was.otherLabels)+len(is.otherLabels) > 0 {
		was.read()
		is.read()
	}
	if err := survey(is, was); err != nil {
		return nil, nil, err
	}
	changes := compare(was, is)
	return is.t, changes, nil
}

func (c *cluster) labelsOfBarePods() map[string]labels.Set {
	out := map[string]labels.Set{}
	for _, p := range c.everyPod {
		if strings.HasPrefix(p.of.id, "Pod ") {
			out[p.name] = p.Labels
		}
	}
	return out
}

// Diff builds the clusters of two plans, and compares them.
func Diff(before, after *plan.Plan, seed uint64, namespace string) (*Table, *Changes, error) {
	was, err := Build(before, seed)
	if err != nil {
		return nil, nil, err
	}
	is, err := Build(after, seed)
	if err != nil {
		return nil, nil, err
	}
	return Compare(was, is, before, Options{Plan: after, Namespace: namespace})
}

func newCluster(live *scenarios.Live, o Options) *cluster {
	c := &cluster{Options: o, live: live, world: live.World(), assumed: map[string]*neighbour{},
		absent: map[*absentClass]*workload{}}
	c.t = &Table{OK: true, Clients: []Client{}, Rows: []Row{}, Connections: []Connection{}}
	c.why, c.differences = &reason.Cluster{Objects: c}, simulated(o.Plan)
	if hosts := c.world.Externals(); len(hosts) > 0 {
		c.outside, c.t.Outside = hosts[0], hosts[0].Name()
	}
	if o.Plan != nil {
		for _, text := range o.Plan.Warnings {
			c.addWarning(Finding{Kind: Warning, Text: text}, "")
		}
	}
	c.read()
	return c
}

// survey finds the facts of some clusters, the newest first, and makes their tables.
func survey(clusters ...*cluster) error {
	first := clusters[0]
	if first.Namespace != "" &&
		!slices.ContainsFunc(clusters, func(c *cluster) bool { return c.namespaces[c.Namespace] != nil }) {
		return fmt.Errorf("--namespace: found %q, in which there is nothing", first.Namespace)
	}
	every := func(is func(*cluster) bool) bool {
		return !slices.ContainsFunc(clusters, func(c *cluster) bool { return !is(c) })
	}
	q := &asked{ports: map[string][]policy.PortRange{}, declared: map[string][]policy.PortRange{}, networks: map[string][]netip.Prefix{},
		ruled: map[string][]policy.PortRange{}, everyPort: first.Expect != nil || len(clusters) > 1}
	planned := every(func(c *cluster) bool { return c.Plan != nil && len(c.nodes) > 0 && c.outside != nil })
	q.policies = !every(func(c *cluster) bool { return c.policies == nil && (c.Plan == nil || c.Plan.Foreign == nil) })
	// Time passes while Pods start, in which agents would repair the differences of a bundle.
	if planned && (q.policies || first.Expect != nil) && every((*cluster).alike) {
		h := findNeighbours(clusters)
		for _, c := range clusters {
			c.across = q.policies
			c.moveIn(h)
		}
	}
	rules := first.Expect.rules()
	for _, c := range clusters {
		c.ask(q)
		q.egress = q.egress || c.restrictsEgress()
		for _, svc := range list[*corev1.Service](c, kube.KindService) {
			if admitted := sourceRanges(svc); !admitted.IsEmpty() {
				id := "Service " + key(svc)
				q.networks[id] = append(q.networks[id], admitted.Prefixes()...)
				rules[policy.Ingress] = append(rules[policy.Ingress], &policy.Rule{Networks: admitted})
			}
		}
		for d := range rules {
			rules[d] = append(rules[d], c.rules(policy.Direction(d))...)
		}
	}
	q.egress = planned && (q.egress || first.Expect != nil)
	if planned && q.policies {
		q.findAbsent(clusters)
	}
	var regions []*region
	if planned && (q.egress || slices.ContainsFunc(rules[policy.Ingress], func(r *policy.Rule) bool { return !r.Networks.IsEmpty() })) {
		regions = findRegions(clusters, rules)
	}
	if q.egress {
		findDomains(q, clusters, rules[policy.Egress], regions)
	}
	for _, c := range clusters {
		if c.asked = q; regions != nil {
			c.connectInternet(regions)
		}
		c.findFacts()
		c.tabulate()
		if c.finish(); c.err != nil {
			return c.err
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
	domains  []*domain
	// everyPort is set if the lines of a workload must cover all its ports. ruled then has the ports of all rules that
	// may apply to it.
	everyPort bool
	ruled     map[string][]policy.PortRange
	// absentClients has the classes of Pods that the ingress rules of a workload tell apart, and absentServers those
	// that egress rules do.
	absentClients map[string][]*absentClass
	absentServers []*absentClass
	// exits are the egress rules that have selectors.
	exits []*policy.Rule
	// anyPorts are those of the other rules that may apply to an absent server.
	anyPorts []policy.PortRange
}

func (c *cluster) ask(q *asked) {
	q.singlePods = q.singlePods || c.index.singlePods
	for _, w := range c.workloads {
		var ports, ruled []policy.PortRange
		for _, r := range w.ingressRules() {
			ports = append(ports, r.Ports...)
			q.networks[w.name] = append(q.networks[w.name], r.Networks.Prefixes()...)
		}
		seen := map[*exitRule]bool{}
		for _, p := range w.pods {
			for _, x := range p.entries {
				if seen[x] {
					continue
				}
				seen[x], ruled = true, append(ruled, x.Ports...)
				// A rule for whole namespaces says little about a Pod that declares its ports.
				if len(p.ports) == 0 || slices.ContainsFunc(x.Pods, func(s *policy.Selector) bool { return !s.Pods.Empty() }) {
					ports = append(ports, x.Ports...)
				}
			}
			if q.everyPort {
				ruled = append(ruled, c.portsByAddress(p, seen)...)
			}
		}
		q.ports[w.name] = append(q.ports[w.name], ports...)
		if q.everyPort {
			q.ruled[w.name] = slices.Concat(q.ruled[w.name], ports, ruled)
		}
		for _, port := range w.pods[0].ports {
			q.declared[w.name] = append(q.declared[w.name], policy.Port(port.Port, port.Protocol))
		}
		c.Expect.ask(q, w)
	}
}

// portsByAddress returns the ports of the egress rules that may match an address of a Pod. It skips the rules that were
// seen, and marks the others.
func (c *cluster) portsByAddress(p *pod, seen map[*exitRule]bool) (out []policy.PortRange) {
	for _, ip := range p.addresses {
		peer := c.real(end{addr: ip, pod: p})
		for _, x := range c.index.toAddresses {
			if !seen[x] && x.Matches(peer) != policy.No {
				seen[x], out = true, append(out, x.Ports...)
			}
		}
	}
	return out
}

// findFacts dials every target.
func (c *cluster) findFacts() {
	c.findClients()
	c.meetOutside()
	c.services()
	services := slices.Clone(c.lines)
	c.routes()
	c.webhooks()
	for _, w := range c.workloads {
		if w.assumed == nil || w.assumed.server {
			c.workload(w)
		}
	}
	for _, l := range services {
		for _, b := range l.backends {
			for _, direct := range b.of.lines {
				if b.port.Protocol == "" || direct.port == b.port {
					direct.services = append(direct.services, l)
				}
			}
		}
	}
	c.toAbsent()
	c.apiServer()
	c.domains()
	c.egress()
}

func sorted[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// smallCluster is up to how many Pods and Services are listed.
const smallCluster = 60

func (c *cluster) finish() {
	var shown []string
	for _, kind := range []kube.Kind{kube.KindPod, kube.KindService, kube.KindEgress} {
		objects := slices.DeleteFunc(slices.Clone(c.List(kind)),
			func(o runtime.Object) bool { return kind.Namespaced() && !c.tried(o.(metav1.Object).GetNamespace()) })
		if len(objects) > smallCluster {
			shown = nil
			break
		}
		if len(objects) > 0 {
			shown = append(shown, table.Objects(kind, objects)+"\n")
		}
	}
	c.t.objects = strings.Join(shown, "")
	if p := c.Plan; p != nil {
		c.t.Left, c.t.Assumed = slices.Clone(p.Left), slices.Concat(p.Assumed, c.t.Assumed)
		c.t.RealNodes = Differences(p)
	}
	others := map[string]bool{}
	for _, o := range slices.Concat(c.List(kube.KindPod), c.List(kube.KindService)) {
		if namespace := o.(metav1.Object).GetNamespace(); !c.tried(namespace) {
			others[namespace] = true
		}
	}
	if len(others) > 0 {
		c.t.Left = append(c.t.Left, "the Pods and Services of "+some(slices.Sorted(maps.Keys(others)))+" (not tested)")
	}
}
