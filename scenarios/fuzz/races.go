package fuzz

import "fmt"

// raceActions are random actions that make a node learn about Pods out of order, while other faults may be active. The
// scripted tests in this file cause the same races, and add a policy that makes a wrong result visible.
var raceActions = []action{
	{topicPolicies, 1, objectStream, func(g *generator) bool { return g.weights[topicWatches] > 0 },
		(*generator).startAheadOfWatch},
	{topicPods, 0.7, objectStream, (*generator).hasPod, (*generator).replaceByForce},
}

// startAheadOfWatch starts a Pod while its node's Pod watch is held or closed, so that the agent must read the Pod from
// the API server. The watch then delivers an older version.
func (g *generator) startAheadOfWatch() {
	n := g.anyNode()
	if g.watchFaults[n] || g.poweredOff[n] || len(g.podOrder) >= maxPods {
		return
	}
	g.counter++
	key := fmt.Sprintf("default/ahead%d", g.counter)
	app := pick(g, apps...)
	g.pods[key] = &pod{node: n, app: app}
	g.podOrder = append(g.podOrder, key)
	g.watchFaults[n] = true
	g.add("watch %s %s pod", n, pick(g, "hold", "hold", "close"))
	g.add("pod %s node=%s add=no", key, n)
	g.add(`patch pod %s {"metadata":{"labels":{"app":"%s"}}}`, key, app)
	g.add("pod-start %s", key)
	g.add("advance 1s")
	g.add("watch %s release pod count=1", n)
	g.add("advance 1s")
	g.add("probe %s -> %s", g.anyPod(), key)
}

// replaceByForce force-deletes a random Pod from the API. It then creates a Pod with the same name while the old
// container still exists.
func (g *generator) replaceByForce() {
	key := g.anyPod()
	g.add("delete pod %s", key)
	g.forgetPod(key)
	g.podNew(key)
}

// isolateVault creates a NetworkPolicy that denies all ingress to the Pods with the label app=vault. It also creates a
// client Pod on the given node, and returns the client's NAMESPACE/NAME.
func (g *generator) isolateVault(node string) (client string) {
	client = g.tempPod(episodeNS, node, "")
	g.tempObject("NetworkPolicy", episodeNS+"/vault", "",
		"spec: {podSelector: {matchLabels: {app: vault}}, policyTypes: [Ingress]}")
	g.add("settle")
	return client
}

// releaseSlowly resumes a node's paused watch on the given kind in two stages: first one event, and then all remaining
// events. After each stage it adds a probe from source to destination.
func (g *generator) releaseSlowly(node, kind, source, destination string) {
	for _, count := range []string{" count=1", ""} {
		g.add("settle")
		g.add("watch %s release %s%s", node, kind, count)
		g.add("settle")
		g.add("probe %s -> %s", source, destination)
	}
}

// stalePodEvent tests that a stale watch event does not remove a Pod's isolation. During a CNI ADD, the agent reads a
// Pod with a label that a deny-all policy selects. The watch then delivers an older version of the Pod, without the
// label.
func (g *generator) stalePodEvent() {
	n := g.anyNode()
	client := g.isolateVault(n)
	g.add("watch %s hold pod", n)
	key := g.tempPod(episodeNS, n, "add=no")
	g.add(`patch pod %s {"metadata":{"labels":{"app":"vault"}}}`, key)
	g.add("pod-start %s", key)
	g.releaseSlowly(n, "pod", client, key)
}

// staleNamespaceEvent tests that a stale watch event does not remove a Pod's isolation. The Pod starts in a Namespace
// with a label that a deny-all ClusterNetworkPolicy selects. The watch then delivers an older version of the Namespace,
// without the label.
func (g *generator) staleNamespaceEvent() {
	n := g.anyNode()
	client := g.tempPod(episodeNS, n, "")
	g.tempObject("ClusterNetworkPolicy", "vaults", "", `spec:
  tier: Admin
  priority: 0
  subject: {namespaces: {matchLabels: {app: vault}}}
  ingress: [{action: Deny, from: [{namespaces: {}}]}]`)
	g.add("settle")
	g.add("watch %s hold namespace", n)
	g.counter++
	namespace := fmt.Sprintf("vault%d", g.counter)
	g.add("namespace %s", namespace)
	g.addCleanup("delete namespace %s", namespace)
	g.add("namespace %s app=vault", namespace)
	g.releaseSlowly(n, "namespace", client, g.tempPod(namespace, n, ""))
}

// containerOutlivesPod force-deletes a Pod while its container keeps running. The node's watch may never see the Pod,
// and another Pod may reuse the name.
func (g *generator) containerOutlivesPod() {
	n := g.anyNode()
	client := g.isolateVault(n)
	unseen := g.chance(50)
	if unseen {
		g.add("watch %s close pod", n)
	}
	key := g.newPodKey(episodeNS)
	container := fmt.Sprintf("c%d %s node=%s", g.counter, key, n)
	g.add("pod %s node=%s app=%s add=no", key, n, pick(g, "vault", "web", "web"))
	g.add("cni add %s", container)
	g.addCleanup("cni del %s", container)
	g.add("settle")
	g.add("delete pod %s", key)
	if unseen {
		g.add("watch %s release pod", n)
	}
	if !unseen || g.chance(25) {
		g.add("step %d", pick(g, 1, 30))
		g.add("pod %s node=%s app=web", key, n)
		g.addCleanup("pod-delete %s", key)
	}
	if g.weights[topicAgents] > 0 && g.chance(30) {
		g.add("agent %s restart", n)
	}
	g.add("settle")
	g.add("probe %s -> ext", client)
}

// startBesideAnotherPolicy checks that a policy does not delay the start of a Pod in another namespace. The policy
// makes the agent list all Pods, and that list is held back. A Pod that no policy selects must still start. This test
// must run before any other policy exists, so that the agent does not have the list yet.
func (g *generator) startBesideAnotherPolicy() {
	n := g.anyNode()
	g.useNamespace(episodeNS)
	g.tempPod(episodeNS, n, "")
	key := g.tempPod("default", n, "add=no")
	container := fmt.Sprintf("c%d %s node=%s", g.counter, key, n)
	g.add("settle")
	g.add("watch %s hold pod", n)
	g.tempObject("NetworkPolicy", episodeNS+"/own", "",
		"spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}")
	g.add("advance 1s")
	g.add("cni add %s expect ok", container)
	g.add("watch %s release pod", n)
	g.addCleanup("cni del %s", container)
}
