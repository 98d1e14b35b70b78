package podchurn

import (
	"fmt"
	"maps"
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// churn is the state of the replay: the current nodes, and the Pods that it creates and deletes.
type churn struct {
	harness.Variant
	k       *tank.Tank
	replay  *suite.Replay
	nodes   []string // nodes[i] has the Pod CIDRs 10.10.(i+1).0/24 and fd00:10:(i+1)::/64
	pods    map[string]*pod
	created int
}

type pod struct {
	role    string
	node    int           // an index into churn.nodes
	host    int           // the last part of its addresses
	checked bool          // whether check has run since the Pod last changed
	open    []tank.Socket // a client's open connections to the db
}

var roles = []string{"client", "stranger", "db"}

// create starts a Pod. With named ports or IPPools, the agent chooses its addresses.
func (c *churn) create(name string, p pod) {
	By(fmt.Sprintf("creating %s as a %s on %s", name, p.role, c.nodes[p.node]))
	c.pods[name] = &pod{role: p.role, node: p.node, host: p.host}
	labels := tank.Labels{"role": p.role}
	if c.Has(harness.NamedPorts) {
		sql, admin := c.ports(&p)
		c.k.Apply(harness.Pod(name, c.nodes[p.node], labels, corev1.ContainerPort{Name: "sql", ContainerPort: sql},
			corev1.ContainerPort{Name: "admin", ContainerPort: admin}))
		return
	}
	options := []tank.PodOption{labels}
	if !c.Has(harness.IPPools) {
		for _, format := range c.Each("10.10.%d.%d", "fd00:10:%d::%d") {
			options = append(options, tank.PodIP(fmt.Sprintf(format, p.node+1, p.host)))
		}
	}
	c.k.CreatePod(name, c.nodes[p.node], options...)
}

// ports returns the port of a Pod that clients may use, and the port that a policy with named ports denies to them.
// With named ports, some Pods have the two numbers swapped.
func (c *churn) ports(p *pod) (sql, admin int32) {
	if c.Has(harness.NamedPorts) && (p.host+p.node)%2 == 0 {
		return 9090, 8080
	}
	return 8080, 9090
}

func (c *churn) newName() string {
	c.created++
	return fmt.Sprint("default/p", c.created)
}

// newPod returns a Pod with an address that no earlier Pod has had.
func (c *churn) newPod(role string, node int) pod {
	c.created++
	return pod{role: role, node: node, host: 100 + c.created}
}

func (c *churn) add() {
	c.create(c.newName(), c.newPod(suite.Pick(c.replay, roles...), c.replay.IntN(len(c.nodes))))
}

func (c *churn) names() []string { return slices.Sorted(maps.Keys(c.pods)) }

func (c *churn) remove() (string, pod) {
	name := suite.Pick(c.replay, c.names()...)
	By("deleting " + name)
	p := c.pods[name]
	delete(c.pods, name)
	c.k.DeletePod(name)
	return name, *p
}

func (c *churn) otherRole(role string) string {
	return roles[(slices.Index(roles, role)+1+c.replay.IntN(2))%len(roles)]
}

// replace gives a Pod's address to a new Pod, which must not inherit the old one's permissions.
func (c *churn) replace() {
	_, p := c.remove()
	p.role = c.otherRole(p.role)
	c.create(c.newName(), p)
}

// move starts a Pod again under its name on the next node, as a StatefulSet does.
func (c *churn) move() {
	name, p := c.remove()
	c.create(name, c.newPod(p.role, (p.node+1)%len(c.nodes)))
}

func (c *churn) relabel() {
	name := suite.Pick(c.replay, c.names()...)
	p := c.pods[name]
	p.role = c.otherRole(p.role)
	p.checked = false
	p.open = nil
	By("relabelling " + name + " as a " + p.role)
	c.k.LabelPod(name, tank.Labels{"role": p.role})
}

func (c *churn) restartAgent() {
	node := suite.Pick(c.replay, c.nodes...)
	By("restarting the agent of " + node)
	c.k.RestartAgent(node)
}

// replaceNode replaces the last node, as an autoscaler would. The new node has the same Pod CIDR, and the old node's
// Pods are created again on it.
func (c *churn) replaceNode() {
	last := len(c.nodes) - 1
	old := c.nodes[last]
	c.created++
	c.nodes[last] = fmt.Sprint("spot", c.created)
	By("replacing " + old + " with " + c.nodes[last])
	var cidrs []tank.NodeOption
	for _, format := range c.Each("10.10.%d.0/24", "fd00:10:%d::/64") {
		cidrs = append(cidrs, tank.PodCIDR(fmt.Sprintf(format, last+1)))
	}
	c.k.RemoveNode(old).AddNode(c.nodes[last], cidrs...)
	for _, name := range c.names() {
		if p := c.pods[name]; p.node == last {
			c.create(name, *p)
		}
	}
}

// check tests the allowed connections of all Pods, but the denied connections only of Pods that have changed. On real
// nodes, each denied connection takes a second.
func (c *churn) check() {
	c.k.SettleWithin(2 * time.Minute) // kubelet backs off if an ADD meets a restarting agent
	for _, name := range c.names() {
		for _, family := range c.Families() {
			c.checkPod(name, family)
		}
		c.pods[name].checked = true
	}
}

func (c *churn) checkPod(name, family string) {
	p := c.pods[name]
	sql, admin := c.ports(p)
	target := fmt.Sprint(name, ":", sql)
	Expect(c.k.Connection("default/client", target, family)).To(tank.BeAnsweredBy(name))
	Expect(c.k.Connection("node/"+c.nodes[p.node], target, family)).To(tank.BeAnsweredBy(name))
	Expect(c.k.Connection(name, "ext", family)).To(tank.ArriveFrom("node/" + c.nodes[p.node]))
	toDB := c.k.Connection(name, "default/db", family)
	fromStranger := c.k.Connection("default/stranger", target, family)
	if p.role == "client" {
		Expect(toDB).To(tank.ArriveFrom(name))
	} else if !p.checked {
		Expect(toDB).To(tank.BeDenied())
	}
	if p.role != "db" {
		Expect(fromStranger).To(tank.BeAnsweredBy(name))
	} else if !p.checked {
		Expect(fromStranger).To(tank.BeDenied())
	}
	if p.role == "db" && c.Has(harness.NamedPorts) {
		Expect(c.k.Connection("default/client", fmt.Sprint(name, ":", admin), family)).To(tank.BeDenied())
	}
	if p.role == "client" && !p.checked {
		p.open = append(p.open, toDB.Open(), c.k.Connection(name, "default/db:8080/udp", family).Open())
	}
	if p.role == "client" {
		suite.ExpectEach(p.open, tank.ArriveFrom(name))
	}
}

// onlyNamedPorts is a patch that limits the policy onlyClients to two named ports.
const onlyNamedPorts = `{"spec":{"ingress":[{"from":[{"podSelector":{"matchLabels":{"role":"client"}}}],` +
	`"ports":[{"port":"sql"},{"port":"stats","protocol":"UDP"}]}]}}`

var _ = harness.Replays("a policy holds while Pods and nodes come and go", func(v harness.Variant) {
	k, replay := v.Start()
	k.AddExternal("ext").Apply(onlyClients)
	if v.Has(harness.NamedPorts) {
		k.Patch("networkpolicy", "default/only-clients", onlyNamedPorts)
	}
	k.Apply(harness.Pod("default/db", "n1", dbRole, corev1.ContainerPort{Name: "sql", ContainerPort: 8080},
		corev1.ContainerPort{Name: "stats", ContainerPort: 8080, Protocol: corev1.ProtocolUDP}))
	k.CreatePod("default/stranger", "n2")
	v.UseIPPools(k)
	k.CreatePod("default/client", "n2", clientRole)
	allowed := k.Connection("default/client", "default/db").Stream("every=200ms")
	flow := k.Connection("default/client", "default/db:8080/udp").Stream("every=200ms", "flow=one")
	open := k.Connection("default/client", "default/db").Open()
	denied := k.Connection("default/stranger", "default/db").Stream("every=200ms")

	c := &churn{Variant: v, k: k, replay: replay, nodes: v.Nodes(), pods: map[string]*pod{}}
	for node := range c.nodes {
		c.create(c.newName(), c.newPod(roles[node%len(roles)], node))
	}
	c.check()
	c.replay.Play(c.check, c.add, c.add, func() { c.remove() }, c.replace, c.replace, c.move, c.relabel, c.relabel,
		c.restartAgent, c.replaceNode)

	Expect(allowed).To(tank.ArriveFrom("default/client"))
	Expect(flow).To(tank.LoseNothing())
	Expect(open).To(tank.BeAnswered())
	Expect(denied).To(tank.NeverArrive())
})
