package podchurn

import (
	"fmt"
	"maps"
	"slices"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/scenarios/suites/internal/suite"
	"towtank/tank"
)

const onlyClients = `
	apiVersion: networking.k8s.io/v1
	kind: NetworkPolicy
	metadata: {name: only-clients}
	spec:
	  podSelector: {matchLabels: {role: db}}
	  ingress: [{from: [{podSelector: {matchLabels: {role: client}}}]}]
`

// churn has the Pods that come and go, by name.
type churn struct {
	k       *tank.Tank
	replay  suite.Replay
	pods    map[string]pod
	created int
	last    string // the Pod that was last created or changed
}

type pod struct{ role, node, ip string }

var roles = []string{"client", "stranger", "db"}

func (c *churn) create(p pod) {
	c.created++
	c.last = fmt.Sprint("default/p", c.created)
	By(fmt.Sprintf("creating %s as a %s at %s", c.last, p.role, p.ip))
	c.pods[c.last] = p
	c.k.CreatePod(c.last, p.node, tank.Labels{"role": p.role}, tank.PodIP(p.ip))
}

func (c *churn) add(role string) {
	node := suite.Pick(c.replay, 1, 2)
	c.create(pod{role, fmt.Sprint("n", node), fmt.Sprintf("10.10.%d.%d", node, 100+c.created)})
}

func (c *churn) pick() string { return suite.Pick(c.replay, slices.Sorted(maps.Keys(c.pods))...) }

func (c *churn) remove() pod {
	name := c.pick()
	By("deleting " + name)
	p := c.pods[name]
	delete(c.pods, name)
	c.k.DeletePod(name).Settle()
	c.last = c.pick()
	return p
}

func (c *churn) otherRole(p pod) pod {
	p.role = roles[(slices.Index(roles, p.role)+1+c.replay.IntN(2))%len(roles)]
	return p
}

// replace gives a Pod's address to a new Pod, which must not inherit the old one's permissions.
func (c *churn) replace() { c.create(c.otherRole(c.remove())) }

func (c *churn) relabel() {
	c.last = c.pick()
	c.pods[c.last] = c.otherRole(c.pods[c.last])
	By("relabelling " + c.last + " as a " + c.pods[c.last].role)
	c.k.LabelPod(c.last, tank.Labels{"role": c.pods[c.last].role})
}

func (c *churn) restartAgent() {
	node := suite.Pick(c.replay, "n1", "n2")
	By("restarting the agent of " + node)
	c.k.RestartAgent(node)
}

// check tests what must be allowed for all Pods, and what must be denied for the last one: on real nodes, each denied
// connection takes a second.
func (c *churn) check() {
	for _, name := range slices.Sorted(maps.Keys(c.pods)) {
		Expect(c.k.Connection("default/client", name)).To(tank.BeAnsweredBy(name))
		toDB, fromStranger := c.k.Connection(name, "default/db"), c.k.Connection("default/stranger", name)
		if c.pods[name].role == "client" {
			Expect(toDB).To(tank.ArriveFrom(name))
		} else if name == c.last {
			Expect(toDB).To(tank.BeDenied())
		}
		if c.pods[name].role != "db" {
			Expect(fromStranger).To(tank.BeAnsweredBy(name))
		} else if name == c.last {
			Expect(fromStranger).To(tank.BeDenied())
		}
	}
}

var _ = It("Replay: a policy holds while Pods come and go", suite.Core, Label("replay"), SpecPriority(1), func() {
	k := suite.Start().Apply(onlyClients).CreatePod("default/db", "n1", tank.Labels{"role": "db"})
	k.CreatePod("default/client", "n2", tank.Labels{"role": "client"}).CreatePod("default/stranger", "n2")
	allowed := k.Connection("default/client", "default/db").Stream("every=100ms")
	open := k.Connection("default/client", "default/db").Open()
	denied := k.Connection("default/stranger", "default/db").Stream("every=100ms")

	c := &churn{k: k, replay: suite.NewReplay(), pods: map[string]pod{}}
	for _, role := range roles {
		c.add(role)
	}
	add := func() { c.add(suite.Pick(c.replay, roles...)) }
	c.replay.Play(c.check, add, add, func() { c.remove() }, c.replace, c.replace, c.relabel, c.relabel, c.restartAgent)

	Expect(allowed).To(tank.ArriveFrom("default/client"))
	Expect(open).To(tank.BeAnswered())
	Expect(denied).To(tank.NeverArrive())
})
