package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"towtank/scenarios/lang"
)

const peerWatchStream randomStream = 171

// afterLinger is a time after which an agent has ended the watches that no rule needs.
const afterLinger = "301s"

// addPeerWatches sets watchByNamespace in half of the scenarios with policies, and appends changes of the Namespaces
// that a node must watch.
func (g *generator) addPeerWatches() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(peerWatchStream)<<32))
	if !g.usesPolicies() || g.chance(50) {
		return
	}
	option := lang.Option{Settings: []lang.Setting{{Key: "watchByNamespace", Value: "true"}}}
	g.lines = slices.Insert(g.lines, 0, lang.Line{Step: option})
	isPossible := g.brokenNode == "" && len(g.nodes) > 1 && g.profileAllows(topicWatches) && g.hasSpareAddresses()
	g.maybeEpisode(100, isPossible, g.movePeers)
}

// movePeers changes the Namespaces in which a rule selects peers, while the Pod watches of the rule's node are
// disturbed. The node's agent may restart meanwhile.
func (g *generator) movePeers() {
	order := g.rng.Perm(len(g.nodes))
	home, away := g.nodes[order[0]], g.nodes[order[1]]
	// Nearly every set of random policies needs all Pods.
	for _, policy := range g.policies {
		g.add("delete %s", policy)
	}
	g.policies = nil
	g.add("advance %s", afterLinger)
	server := g.tempPod(episodeNS, home, "")
	var clients []string
	for _, side := range []string{"east", "west"} {
		g.add("namespace %s side=%[1]s", side)
		g.addCleanup("delete namespace %s", side)
		clients = append(clients, g.tempPod(side, away, ""))
	}
	probeAll := func() {
		for _, client := range clients {
			g.add("probe %s -> %s", client, server)
		}
	}
	setSelector := g.addPeerPolicy()
	const east, west = `{"matchLabels":{"side":"east"}}`, `{"matchLabels":{"side":"west"}}`
	setSelector(pick(g, east, east, "{}"))
	for range 2 {
		g.addCoverPolicy()
		g.add("settle")
		g.add("watch %s %s pod", home, pick(g, "hold", "hold", "close", "lag"))
		setSelector(pick(g, east, west, west, "{}"))
		if g.chance(30) {
			g.add("namespace %s side=%s", pick(g, "east", "west"), pick(g, "east", "west"))
		}
		g.add("advance %s", pick(g, "1s", "1s", "1s", afterLinger))
		g.add("delete networkpolicy %s/cover", episodeNS)
		g.add("advance 1s")
		probeAll()
		if g.profileAllows(topicAgents) && g.chance(25) {
			g.add("agent %s restart", home)
		}
		g.add("watch %s release pod count=%d", home, pick(g, 1, 1, 2, 8))
		g.add("advance 1s")
		probeAll()
		g.add("watch %s release pod", home)
		g.add("settle")
		probeAll()
	}
}

// addCoverPolicy gives all clients the verdict that the rule of addPeerPolicy gives to its peers. If the cover is
// deleted after the rule has changed, the new peers have that verdict in every state, so any other one is a bug.
func (g *generator) addCoverPolicy() {
	ingress := "[{}]"
	if g.usesClusterPolicies {
		ingress = "[]"
	}
	g.apply("cover", fmt.Sprintf(`apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: cover, namespace: %s}
spec: {podSelector: {}, ingress: %s}
`, episodeNS, ingress))
}

// addPeerPolicy creates a policy for the Pods in episodeNS. The returned function gives the policy an ingress rule for
// the Namespaces that match a selector, which is written in JSON.
func (g *generator) addPeerPolicy() (setSelector func(string)) {
	if !g.usesClusterPolicies {
		g.tempObject("NetworkPolicy", episodeNS+"/sides", "", "spec: {podSelector: {}}")
		return func(s string) {
			g.add(`patch networkpolicy %s/sides {"spec":{"ingress":[{"from":[{"namespaceSelector":%s}]}]}}`,
				episodeNS, s)
		}
	}
	g.tempObject("ClusterNetworkPolicy", "sides", "", fmt.Sprintf(`spec:
  tier: Admin
  priority: 0
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: %s}}}`, episodeNS))
	return func(s string) {
		g.add(`patch clusternetworkpolicy sides {"spec":{"ingress":[{"action":"Deny","from":[{"namespaces":%s}]}]}}`, s)
	}
}
