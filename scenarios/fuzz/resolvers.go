package fuzz

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
)

// resolverStream identifies the random number sequence that addResolverIncidents uses.
const resolverStream randomStream = 101

// namedHostCount is how many external hosts get their own domain name. The number exceeds how many DNS answers an agent
// verifies with the resolver at a time.
const namedHostCount = 12

// addResolverIncidents appends three to five incidents to scenarios that have rules with domain names. In each
// incident, a new Pod looks up names while a random combination of faults occurs: its agent is delayed, packets are
// lost, or an endpoint of the resolver is removed.
func (g *generator) addResolverIncidents() {
	if !g.hasDomains {
		return
	}
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(resolverStream)<<32))
	for i := range namedHostCount {
		g.add("external far%d ip=%s", i, g.inFamilies(fmt.Sprint("172.18.0.", 200+i), fmt.Sprint("fd00:18::", 200+i)))
		g.add("dns far%d.example.com far%[1]d ttl=100s", i)
	}
	port := pick(g, 53, 53, 5353)
	g.apply("kube-dns", fmt.Sprintf(`apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  selector: {app: resolver}
  ports: [{name: dns, port: 53, targetPort: %d, protocol: UDP}, {name: dns-tcp, port: 53, targetPort: %[1]d}]
`, port))
	g.applyDomainRules("Admin", 0, allowPortRule(port), allowExampleRule, denyHostsRule)
	for range g.between(3, 5) {
		g.resolverIncident(port)
		g.endEpisode()
	}
}

func (g *generator) resolverIncident(port int) {
	node := g.anyNode()
	client := g.newPodKey("names")
	// Fix the Pod's addresses, so that a replacement Pod can reuse them. They are next to the addresses that
	// domainClient uses.
	subnet := 1 + slices.Index(g.nodes, node)
	clientOptions := fmt.Sprintf("node=%s asks=yes ip=%s", node,
		g.inFamilies(fmt.Sprintf("10.10.%d.252", subnet), fmt.Sprintf("fd00:10:%d::252", subnet)))
	g.add("pod %s %s", client, clientOptions)
	options := fmt.Sprintf("app=resolver serve=%d/udp,%[1]d/tcp", port)
	spare := g.tempPod("kube-system", g.anyNode(), options+" ready=false")
	endpoint := g.tempPod("kube-system", g.anyNode(), options)
	if g.chance(20) {
		g.tempPod("kube-system", g.anyNode(), options)
	}
	g.settle()

	names := g.lookupsWithFaults(client, node, endpoint, spare)
	g.probeNamedHosts(client, names+1)
	// The agent's own connections to resolvers use the ports 224 to 239.
	g.settle()
	g.add("probe %s -> %s:%d %s%s", client, spare, port,
		pick(g, fmt.Sprint("sport=", g.between(223, 240)), "size=3000"), g.familyOption())
	if g.chance(15) && g.profileAllows(topicAgents, topicWatches) {
		g.probeNamedHosts(g.replacePodWhileAgentDown(client, node, clientOptions), names)
		return
	}
	g.add("pod-delete %s", client)
}

// lookupsWithFaults adds DNS lookups by the client Pod, with random faults before and after them. It returns how many
// names were looked up. node is the client's node. readyPod and unreadyPod are two Pods behind the resolver's Service.
func (g *generator) lookupsWithFaults(client, node, readyPod, unreadyPod string) (names int) {
	agentFault := pick(g, "", "pause", "restart", "restart")
	if !g.profileAllows(topicAgents, topicWatches) {
		agentFault = ""
	}
	overTCP := g.chance(50)
	leaves := pick(g, "never", "never", "before", "after")
	if overTCP && g.chance(40) {
		leaves = "last" // while the agent confirms the answers
	}
	switch agentFault {
	case "pause":
		g.add("agent %s pause", node)
	case "restart":
		g.add("agent %s %s", node, pick(g, "kill", "stop"))
		g.startWithHeldWatch(node)
	default:
		leaves = pick(g, "before", "before", "after")
		for i := range pick(g, 0, 2, 2) { // after two Service updates, the agent rate-limits the next one
			g.add("pod-ready %s %t", unreadyPod, i == 0)
			g.add("advance 100ms")
		}
	}
	withdrawIf := func(moment string) {
		if leaves == moment { // the Pod still answers
			g.add(pick(g, "pod-ready %s false", `patch pod %s {"metadata":{"labels":{"app":null}}}`), readyPod)
			g.add("advance 100ms")
		}
	}
	withdrawIf("before")
	names = g.lookups(client, overTCP, agentFault == "restart")
	var endLoss []string
	if g.chance(20) || (overTCP && g.chance(60)) {
		endLoss = g.isolate(node)
	}
	withdrawIf("after")
	switch agentFault {
	case "pause":
		g.add("agent %s resume", node)
	case "restart":
		g.add("watch %s release", node)
	}
	g.add("advance 10ms")
	withdrawIf("last")
	g.add("advance %s", pick(g, "100ms", "500ms", "500ms", "1500ms", "4s"))
	for _, step := range endLoss {
		g.add("%s", step)
	}
	return names
}

func (g *generator) probeNamedHosts(client string, hosts int) {
	g.settle()
	for i := range min(hosts, namedHostCount) {
		g.add("probe %s -> far%d%s", client, i, g.familyOption())
	}
}

// replacePodWhileAgentDown replaces a Pod while the agent on its node is stopped, and returns the NAMESPACE/NAME of the
// new Pod. options holds the arguments of the new Pod's "pod" step. After the agent starts, it may restart once more
// during the CNI ADD. The ADD is then repeated for the same container.
func (g *generator) replacePodWhileAgentDown(pod, node, options string) string {
	next := g.newPodKey("names")
	container := fmt.Sprintf("c%d %s node=%s", g.counter, next, node)
	g.add("agent %s stop", node)
	g.add("pod-delete %s", pod)
	g.add("pod %s %s add=no", next, options)
	g.addCleanup("delete pod %s", next)
	g.startWithHeldWatch(node)
	g.add("cni add %s", container)
	g.addCleanup("cni del %s", container)
	if g.chance(70) {
		g.add("advance %s", pick(g, "10ms", "1s", "5s"))
		g.add("agent %s restart", node)
		g.add("cni add %s", container)
	}
	g.add("watch %s release", node)
	return next
}

// startWithHeldWatch starts the agent of node with its watch on one kind held, so that the agent cannot sync.
func (g *generator) startWithHeldWatch(node string) {
	kind := "clusternetworkpolicy"
	if g.chance(30) {
		kind = pick(g, "endpointslice", "pod", "namespace")
	}
	g.add("watch %s hold %s", node, kind)
	g.add("agent %s start", node)
	g.add("advance 2s")
}

// isolate adds packet loss between node and all other nodes, if the profile allows network faults. It returns the steps
// that end the loss.
func (g *generator) isolate(node string) (end []string) {
	percent := pick(g, 100, 100, 100, 50)
	for _, other := range g.nodes {
		if other != node && g.profileAllows(topicNetwork) {
			g.add("loss %s %s %d", node, other, percent)
			end = append(end, fmt.Sprintf("loss %s %s 0", node, other))
		}
	}
	return end
}

// lookups makes the client Pod look up the domain names of the first few external hosts, and returns the number of
// names. beforeSync is true if the agent has not synced yet. In that case, a client that uses UDP may repeat the last
// lookup until the agent has no room for more answers.
func (g *generator) lookups(client string, overTCP, beforeSync bool) int {
	transport := ""
	names := g.between(2, 3)
	repeats := 0
	switch {
	case overTCP:
		transport, names = "tcp", pick(g, 1, 2, namedHostCount, namedHostCount)
	case beforeSync && g.chance(50):
		repeats = cmp.Or(g.domainAddresses, 1024) / 4
	}
	for i := range names + repeats {
		g.add("lookup %s far%d.example.com %s", client, min(i, names-1), transport)
	}
	return names
}
