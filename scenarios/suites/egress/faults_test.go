package egress

import (
	"fmt"
	"slices"
	"strings"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/tank"
	"towtank/tank/suite"
)

// In these specs, one node has a fault that never heals, and then one ordinary thing happens. A healthy gateway always
// remains, so every address must work a minute later.
//
//	n1 (clients)   n2 (holder)   n3, n4 (standbys)   n5 (worker, not in the pool)

// everyFault is the label that selects the whole table. Without it, only faultSample runs.
const everyFault = "every-fault"

var faultNodes = []string{"n1", "n2", "n3", "n4", "n5"}

// namedStep is a step of a scenario. In a fault, NODE stands for the faulty node, and OTHERS for all other nodes.
type namedStep struct{ name, step string }

var lastingFaults = []namedStep{
	{"none", ""},
	{"no-api", "partition NODE | api"},
	{"no-router", "partition NODE | ext"},
	{"watches-hang", "watch NODE hold"},
	{"status-refused", "fail NODE api-status count=100000"},
	{"agent-stopped", "agent NODE stop"},
	{"agent-frozen", "agent NODE pause"},
	{"switch-down", "ovs NODE kill"},
	{"switch-hangs", "fail NODE switch count=100000 mode=timeout"},
	{"iptables-hangs", "fail NODE iptables count=100000 mode=timeout"},
	{"iptables-refused", "fail NODE iptables count=100000"},
	{"address-refused", "fail NODE address count=100000"},
	{"firewalled", "partition NODE | OTHERS"},
	{"unplugged", "partition NODE | OTHERS,api,ext"},
	{"powered-off", "node-down NODE"},
}

var ordinaryEvents = []namedStep{
	{"nothing", ""},
	{"cordon", `patch node n2 {"spec":{"unschedulable":true}}`},
	{"unlabel", "label node/n2 egress=no"},
	{"death", "node-down n2"},
	{"new-addresses", ""},
	{"rollout", ""},
}

type nodeRole struct{ name, node string }

var nodeRoles = []nodeRole{{"holder", "n2"}, {"standby1", "n3"}, {"standby2", "n4"}, {"worker", "n5"}}

// addressKind is a kind of object that gets an address from a pool. In the manifest, HOST stands for the last byte of
// the address.
type addressKind struct {
	name, manifest string
	expectWorking  func(k *tank.Tank, host int)
}

var addressKinds = []addressKind{
	{"Egress", `
		apiVersion: crd.antrea.io/v1beta1
		kind: Egress
		metadata: {name: aHOST}
		spec: {appliedTo: {podSelector: {matchLabels: {app: aHOST}}}, externalIPPool: pool, egressIP: 172.18.0.HOST}
	`, func(k *tank.Tank, host int) {
		Expect(k.Connection(fmt.Sprint("default/a", host), "ext")).To(tank.ArriveFrom(poolAddress(host)))
	}},
	{"load balancer", `
		apiVersion: v1
		kind: Service
		metadata: {name: aHOST, annotations: {service.antrea.io/external-ip-pool: pool}}
		spec:
		  type: LoadBalancer
		  loadBalancerIP: 172.18.0.HOST
		  selector: {app: aHOST}
		  ports: [{port: 80, targetPort: 8080}]
	`, func(k *tank.Tank, host int) {
		Expect(k.Connection("ext", fmt.Sprint("lb/default/a", host))).To(tank.BeAnswered())
	}},
}

// The last bytes of the addresses that exist from the start, and of those that the event new-addresses adds.
var (
	firstHosts = []int{50, 51, 52, 53}
	laterHosts = []int{54, 55, 56, 57, 58, 59}
)

func poolAddress(host int) string { return fmt.Sprint("172.18.0.", host) }

// faultSample names the combinations that run by default. It has each kind of fault once.
var faultSample = []string{
	"Egress: no-api on standby1, then cordon",
	"Egress: no-router on holder, then nothing",
	"Egress: no-router on standby1, then death",
	"Egress: agent-stopped on holder, then nothing",
	"Egress: switch-hangs on standby2, then death",
	"Egress: firewalled on standby1, then nothing",
	"Egress: iptables-refused on standby1, then unlabel",
	"Egress: powered-off on worker, then cordon",
	"Egress: status-refused on holder, then death",
	"Egress: address-refused on holder, then cordon",
	"load balancer: no-api on holder, then rollout",
	"load balancer: watches-hang on holder, then new-addresses",
	"load balancer: iptables-hangs on standby1, then unlabel",
	"load balancer: agent-frozen on standby2, then death",
	"load balancer: switch-down on holder, then nothing",
	"load balancer: address-refused on standby2, then cordon",
	"load balancer: unplugged on holder, then new-addresses",
}

// faultCase is one combination of the table.
type faultCase struct {
	kind         addressKind
	fault, event namedStep
	role         nodeRole
}

func (c faultCase) String() string {
	return fmt.Sprintf("%s: %s on %s, then %s", c.kind.name, c.fault.name, c.role.name, c.event.name)
}

// isFair reports whether the combination is possible, and differs from the others. A firewalled holder cannot tell who
// is at fault, and a node cannot be powered off twice. A holder follows a rollout, or makes way, only if it knows of
// its fault.
func (c faultCase) isFair() bool {
	if c.role.name != "holder" {
		return c.fault.name != "none"
	}
	if c.event.name == "rollout" {
		return slices.Contains([]string{"none", "no-api", "no-router", "unplugged", "powered-off"}, c.fault.name)
	}
	return c.fault.name != "firewalled" && (c.fault.name != "powered-off" || c.event.name != "death")
}

func faultCases() (cases []faultCase) {
	for _, kind := range addressKinds {
		for _, fault := range lastingFaults {
			for _, role := range nodeRoles {
				for _, event := range ordinaryEvents {
					cases = append(cases, faultCase{kind, fault, event, role})
				}
			}
		}
	}
	return slices.DeleteFunc(cases, func(c faultCase) bool { return !c.isFair() })
}

func (c faultCase) apply(k *tank.Tank, hosts []int) {
	for _, host := range hosts {
		k.Apply(strings.ReplaceAll(c.kind.manifest, "HOST", fmt.Sprint(host)))
	}
}

// start returns a cluster in which n2 holds the first addresses, and which has a Pod for each of the given hosts. It
// does not use suite.Start, whose matchers wait for the cluster to settle.
func (c faultCase) start(hosts []int) *tank.Tank {
	k := tank.Start(GinkgoT(), tank.Nodes(faultNodes...), tank.Seed(uint64(GinkgoRandomSeed())),
		tank.With("leaveOnStop=false", "datapath=kernel")).Do(external)
	for _, host := range hosts {
		name := fmt.Sprint("a", host)
		k.CreatePod("default/"+name, "n1", tank.Labels{"app": name})
	}
	if c.fault.name == "no-router" {
		addDefaultRoutes(k, faultNodes...)
	}
	k.LabelNode("n2", egressNodeLabels).Apply(pool)
	c.apply(k, firstHosts)
	return k.Settle().LabelNode("n3", egressNodeLabels).LabelNode("n4", egressNodeLabels).Settle()
}

// replacePods gives the address of each host a new Pod, and deletes the old one. The new Pod has the same name, but
// another address.
func replacePods(k *tank.Tank, hosts []int) {
	for _, host := range hosts {
		name := fmt.Sprint("a", host)
		k.Do("pod-delete default/"+name).Advance(time.Second).CreatePod("default/"+name, "n1", tank.Labels{"app": name})
	}
}

func (c faultCase) run() {
	if !suite.Simulated() {
		Skip("only the simulator has these faults")
	}
	var added []int
	if c.event.name == "new-addresses" {
		added = laterHosts
	}
	hosts := slices.Concat(firstHosts, added)
	k := c.start(hosts)

	others := slices.DeleteFunc(slices.Clone(faultNodes), func(n string) bool { return n == c.role.node })
	if c.fault.step != "" {
		// The table has all combinations, also those in which a fault meets nothing, or an event finds its node off.
		names := strings.NewReplacer("NODE", c.role.node, "OTHERS", strings.Join(others, ","))
		k.Do("[noop] " + names.Replace(c.fault.step))
	}
	k.Advance(30 * time.Second)
	if c.event.step != "" {
		k.Do("[noop] " + c.event.step)
	}
	if c.event.name == "rollout" {
		replacePods(k, hosts)
	}
	c.apply(k, added)
	k.Advance(time.Minute)

	for _, host := range hosts {
		holders := k.Holders(poolAddress(host))
		switch {
		case c.role.name == "holder": // a broken holder may be unable to remove an address
		case c.event.step == "" && slices.Contains(firstHosts, host):
			Expect(holders).To(ConsistOf("n2"), "the holders of %s", poolAddress(host))
		default:
			Expect(holders).To(HaveLen(1), "the holders of %s", poolAddress(host))
		}
		c.kind.expectWorking(k, host)
	}
	k.Do("[noop] fail " + c.role.node + " clear") // only some of the faults are injected ones
}

var _ = Describe("An address works while a fault lasts:", Label(everyFault), func() {
	cases := faultCases()
	for _, c := range cases {
		if strings.Contains(GinkgoLabelFilter(), everyFault) || slices.Contains(faultSample, c.String()) {
			It(c.String(), c.run)
		}
	}

	It("the sample names only combinations of the table", func() {
		Expect(cases).To(WithTransform(namesOf, ContainElements(faultSample)))
	})
})

func namesOf(cases []faultCase) (names []string) {
	for _, c := range cases {
		names = append(names, c.String())
	}
	return names
}
