package podchurn

import (
	"fmt"
	"maps"
	"slices"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/scenarios/suites/internal/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// churn is the state of the replay: the current nodes, and the Pods that it creates and deletes.
type churn struct {
	k       *tank.Tank
	replay  *suite.Replay
	nodes   []string // nodes[i] has the Pod CIDR 10.10.(i+1).0/24
	pods    map[string]*pod
	created int
}

type pod struct {
	role    string
	node    int // an index into churn.nodes
	ip      string
	checked bool          // whether check has run since the Pod last changed
	open    []tank.Socket // a client's open connections to the db
}

var roles = []string{"client", "stranger", "db"}

func (c *churn) create(name string, p pod) {
	By(fmt.Sprintf("creating %s as a %s at %s", name, p.role, p.ip))
	c.pods[name] = &pod{role: p.role, node: p.node, ip: p.ip}
	c.k.CreatePod(name, c.nodes[p.node], tank.Labels{"role": p.role}, tank.PodIP(p.ip))
}

func (c *churn) newName() string {
	c.created++
	return fmt.Sprint("default/p", c.created)
}

// newPod returns a Pod with an address that no earlier Pod has had.
func (c *churn) newPod(role string, node int) pod {
	c.created++
	return pod{role: role, node: node, ip: fmt.Sprintf("10.10.%d.%d", node+1, 100+c.created)}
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
	c.k.RemoveNode(old).AddNode(c.nodes[last], tank.PodCIDR(fmt.Sprintf("10.10.%d.0/24", last+1)))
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
		p := c.pods[name]
		Expect(c.k.Connection("default/client", name)).To(tank.BeAnsweredBy(name))
		toDB := c.k.Connection(name, "default/db")
		fromStranger := c.k.Connection("default/stranger", name)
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
		if p.role == "client" && !p.checked {
			p.open = []tank.Socket{toDB.Open(), c.k.Connection(name, "default/db:8080/udp").Open()}
		}
		if p.role == "client" || p.open != nil {
			suite.ExpectEach(p.open, tank.ArriveFrom(name))
		}
		p.checked = true
	}
}

var _ = suite.Describe("Replay:", harness.Core, Label("replay"), SpecPriority(1), func() {
	It("a policy holds while Pods and nodes come and go", func() {
		k := harness.Start(tank.Nodes(suite.Nodes()...)).Apply(onlyClients).CreatePod("default/db", "n1", dbRole)
		k.CreatePod("default/client", "n2", clientRole).CreatePod("default/stranger", "n2")
		allowed := k.Connection("default/client", "default/db").Stream("every=200ms")
		flow := k.Connection("default/client", "default/db:8080/udp").Stream("every=200ms", "flow=one")
		open := k.Connection("default/client", "default/db").Open()
		denied := k.Connection("default/stranger", "default/db").Stream("every=200ms")

		c := &churn{k: k, replay: suite.NewReplay(k), nodes: suite.Nodes(), pods: map[string]*pod{}}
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
})
