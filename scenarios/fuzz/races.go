package fuzz

import "fmt"

// raceActions have a node learn of Pods out of order, while other faults go on. The episodes in this file do the same
// with a policy that shows the difference.
var raceActions = []action{
	{topicPolicies, 1, objectStream, func(g *generator) bool { return g.weights[topicWatches] > 0 },
		(*generator).startAheadOfWatch},
	{topicPods, 0.7, objectStream, (*generator).hasPod, (*generator).replaceByForce},
}

// startAheadOfWatch starts a Pod that its node has to read live, and then lets the watch deliver older versions.
func (g *generator) startAheadOfWatch() {
	n := g.anyNode()
	if g.watchFaults[n] || g.poweredOff[n] || len(g.podOrder) >= maxPods {
		return
	}
	g.counter++
	key := fmt.Sprintf("default/ahead%d", g.counter)
	app := pick(g, apps...)
	g.pods[key], g.podOrder, g.watchFaults[n] = &pod{node: n, app: app}, append(g.podOrder, key), true
	g.add("watch %s %s pod", n, pick(g, "hold", "hold", "close"))
	g.add("pod %s node=%s add=no", key, n)
	g.add(`patch pod %s {"metadata":{"labels":{"app":"%s"}}}`, key, app)
	g.add("pod-start %s", key)
	g.add("advance 1s")
	g.add("watch %s release pod count=1", n)
	g.add("advance 1s")
	g.add("probe %s -> %s", g.anyPod(), key)
}

// replaceByForce deletes a Pod's object and creates another with its name while the old container is still there.
func (g *generator) replaceByForce() {
	key := g.anyPod()
	g.add("delete pod %s", key)
	g.forgetPod(key)
	g.podNew(key)
}

// isolateVault creates a client on a node, and a policy that isolates the Pods with the label app=vault.
func (g *generator) isolateVault(node string) (client string) {
	client = g.tempPod(episodeNamespace, node, "")
	g.tempObject("NetworkPolicy", episodeNamespace+"/vault", "",
		"spec: {podSelector: {matchLabels: {app: vault}}, policyTypes: [Ingress]}")
	g.add("settle")
	return client
}

// releaseSlowly delivers the first event of a held watch, and then the others, with a probe after each.
func (g *generator) releaseSlowly(node, kind, from, to string) {
	for _, count := range []string{" count=1", ""} {
		g.add("settle")
		g.add("watch %s release %s%s", node, kind, count)
		g.add("settle")
		g.add("probe %s -> %s", from, to)
	}
}

// stalePodEvent has a CNI ADD read a Pod with its label, before the watch delivers the Pod without it.
func (g *generator) stalePodEvent() {
	n := g.anyNode()
	client := g.isolateVault(n)
	g.add("watch %s hold pod", n)
	key := g.tempPod(episodeNamespace, n, "add=no")
	g.add(`patch pod %s {"metadata":{"labels":{"app":"vault"}}}`, key)
	g.add("pod-start %s", key)
	g.releaseSlowly(n, "pod", client, key)
}

// staleNamespaceEvent is podGoesBack for the label of a Namespace.
func (g *generator) staleNamespaceEvent() {
	n := g.anyNode()
	client := g.tempPod(episodeNamespace, n, "")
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

// containerOutlivesPod deletes a Pod by force while its container runs on. The node's watch may never see the Pod, and
// another Pod may take the name.
func (g *generator) containerOutlivesPod() {
	n := g.anyNode()
	client := g.isolateVault(n)
	unseen := g.chance(50)
	if unseen {
		g.add("watch %s close pod", n)
	}
	key := g.newPodKey(episodeNamespace)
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

// startBesideAnotherPolicy starts a Pod that no policy selects while its node waits for the list of all Pods, which a
// policy of another namespace needs. It comes before all other policies, so that the node has no such list yet.
func (g *generator) startBesideAnotherPolicy() {
	n := g.anyNode()
	g.useNamespace(episodeNamespace)
	g.tempPod(episodeNamespace, n, "")
	key := g.tempPod("default", n, "add=no")
	container := fmt.Sprintf("c%d %s node=%s", g.counter, key, n)
	g.add("settle")
	g.add("watch %s hold pod", n)
	g.tempObject("NetworkPolicy", episodeNamespace+"/own", "", "spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}")
	g.add("advance 1s")
	g.add("cni add %s expect ok", container)
	g.add("watch %s release pod", n)
	g.addCleanup("cni del %s", container)
}
