package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

const runtimeStream randomStream = 133

// addRuntimeFaults appends to some scenarios containers whose CNI DEL is late, repeated or lost, and
// containers that are damaged before a CNI CHECK.
func (g *generator) addRuntimeFaults() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(runtimeStream)<<32))
	if g.brokenNode != "" || !g.profileAllows(topicAgents) || !g.hasSpareAddresses() {
		return
	}
	g.maybeEpisode(30, true, g.lateDEL)
	for range 3 {
		g.maybeEpisode(50, true, g.lostDEL)
	}
	g.maybeEpisode(12, len(g.nodes) > 1 && g.profileAllows(topicPower), g.nodeOutOfService)
	g.maybeEpisode(40, true, g.damagedContainer)
	g.maybeEpisode(25, g.profileAllows(topicPower), g.rebootWithoutDELs)
}

// startContainer adds a CNI ADD for a new container of a Pod on node n, and a probe as soon as the ADD returns. It
// returns the arguments for further CNI calls. endEpisode sends a DEL, whether or not the container has had one.
func (g *generator) startContainer(pod, n string) string {
	g.counter++
	container := fmt.Sprintf("c%d %s node=%s", g.counter, pod, n)
	g.add("cni add %s expect ok", container)
	g.addCleanup("cni del %s", container)
	g.add("probe node/%s -> %s expect ok", n, pod)
	return container
}

// fixedAddress returns an argument of the step "pod" that requests an address of node n which no other Pod gets.
func (g *generator) fixedAddress(n string) string {
	return fmt.Sprintf(g.inFamily("ip=10.10.%d.247", "ip=fd00:10:%d::f7"), slices.Index(g.nodes, n)+1)
}

// lateDEL sends several DELs for a container after its successor has started. The successor is a container of the same
// Pod, or of another Pod with the same address, and must not be affected.
func (g *generator) lateDEL() {
	n := g.anyNode()
	sameAddress := g.chance(50)
	options := "add=no"
	if sameAddress {
		options += " " + g.fixedAddress(n)
	}
	pod := g.tempPod(episodeNS, n, options)
	old := g.startContainer(pod, n)
	if sameAddress {
		g.add("cni del %s expect ok", old)
		g.add("pod-stop %s", pod)
		pod = g.tempPod(episodeNS, n, options)
	}
	current := g.startContainer(pod, n)
	for range g.between(1, 3) {
		if g.chance(25) {
			g.add("agent %s restart", n)
		}
		g.add("cni del %s", old)
		g.add("step %d", pick(g, 1, 5, 50))
	}
	g.add("settle")
	g.add("cni del %s expect ok", old)
	g.add("cni check %s expect ok", current)
	g.add("probe node/%s -> %s expect ok", n, pod)
}

// damagedContainer calls CNI CHECK for a container before and after a command breaks its interface. The steps have no
// expectations, because the invariants judge each CHECK.
func (g *generator) damagedContainer() {
	n := g.anyNode()
	pod := g.tempPod(episodeNS, n, "add=no")
	container := g.startContainer(pod, n)
	check := func() {
		if g.chance(25) {
			g.add("agent %s restart", n)
			g.add("advance %s", pick(g, "1ms", "1s"))
		}
		g.add("cni check %s", container)
		g.add("advance 1s")
	}
	check()
	family := g.inFamily("-4", "-6")
	g.add("host %s : ip %s", pod, pick(g, "link set eth0 down", "link del eth0", family+" addr flush dev eth0",
		family+" route del default"))
	check()
}

// rebootWithoutDELs reboots a node whose runtime then sends no DEL for its former containers. Some Pods are deleted
// meanwhile. Their addresses, from an IPPool or from the Pod CIDR, must become free.
func (g *generator) rebootWithoutDELs() {
	n := g.anyNode()
	g.applyPooledNamespace("rebooted", g.inFamily("10.50.78.1", "fd00:50:78::1"),
		g.inFamily("10.50.78.3", "fd00:50:78::3"))
	var deleted []string
	for _, namespace := range []string{"rebooted", episodeNS} {
		g.tempPod(namespace, n, "")
		deleted = append(deleted, g.newPodKey(namespace))
		g.add("pod %s node=%s", deleted[len(deleted)-1], n)
	}
	g.settle()
	g.add("node-down %s", n)
	for _, pod := range deleted {
		g.add("pod-delete %s", pod)
	}
	g.add("advance %s", pick(g, "1s", "55s"))
	g.add("node-up %s lost-dels", n)
	if g.chance(40) {
		g.add("advance %s", pick(g, "10ms", "5s"))
		g.add("agent %s restart", n)
	}
	g.add("advance %s", gossipTime)
	g.settle()
}

// applyPooledNamespace creates an IPPool with the addresses from first to last, and a Namespace whose Pods use it. Both
// get the given name.
func (g *generator) applyPooledNamespace(name, first, last string) {
	g.apply(name, fmt.Sprintf(`apiVersion: crd.antrea.io/v1beta1
kind: IPPool
metadata: {name: %[1]s}
spec: {ipRanges: [{start: %[2]q, end: %[3]q}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: %[1]s, annotations: {ipam.antrea.io/ippools: %[1]s}}
`, name, first, last))
}

// lostDEL lets a container's interface vanish without a DEL, perhaps while the agent is down. The Pod then gets a new
// container, finishes or is deleted, and the next container must be able to get the same address.
func (g *generator) lostDEL() {
	n := g.anyNode()
	options := "add=no " + g.fixedAddress(n)
	pod := g.newPodKey(episodeNS)
	g.add("pod %s node=%s %s", pod, n, options)
	g.startContainer(pod, n)
	g.add("settle")
	agentIsDown := g.chance(70)
	if agentIsDown {
		g.add("agent %s kill", n)
	}
	g.add("host %s : ip link del eth0", pod)
	if agentIsDown && g.chance(50) {
		g.add("agent %s start", n)
		agentIsDown = false
	}
	g.add("advance 2s")
	podStays := g.chance(35)
	switch {
	case podStays:
		g.addCleanup("pod-delete %s", pod)
	case g.chance(50):
		g.add(`patch pod %s {"status":{"phase":"Failed"}}`, pod)
		g.addCleanup("pod-delete %s", pod)
	default:
		g.add("delete pod %s", pod)
	}
	if agentIsDown {
		g.add("advance 2s")
		g.add("agent %s start", n)
	}
	if !podStays {
		g.add("settle")
		pod = g.tempPod(episodeNS, n, options)
	}
	g.startContainer(pod, n)
}

// nodeOutOfService powers off the node of a Pod that has the only address of an IPPool, and taints the Node. After the
// Pod's deletion, a Pod on another node must get the address.
func (g *generator) nodeOutOfService() {
	order := g.rng.Perm(len(g.nodes))
	dead, alive := g.nodes[order[0]], g.nodes[order[1]]
	address := g.inFamily("10.50.77.1", "fd00:50:77::1")
	g.applyPooledNamespace("single", address, address)
	g.add("pod single/old node=%s", dead)
	g.add("settle")
	g.add("node-down %s", dead)
	g.add(`patch node %s {"spec":{"taints":[{"key":"node.kubernetes.io/out-of-service","effect":"NoExecute"}]}}`, dead)
	g.add("advance %s", pick(g, "1s", "55s"))
	g.add("expect-status ippool single status.usage.used=1")
	g.add("pod-delete single/old")
	g.add("advance %s", gossipTime)
	pod := g.tempPod("single", alive, "")
	g.settle()
	g.add("probe node/%s -> %s expect ok", alive, pod)
	g.add("node-up %s", dead)
	g.add(`patch node %s {"spec":{"taints":null}}`, dead)
	g.add("advance %s", gossipTime)
	g.settle()
}
