package bundle

import (
	"maps"
	"slices"

	"towtank/internal/try/model"
	"towtank/internal/try/plan"
)

// liveness gathers what the agents that were read know about the other nodes.
type liveness struct {
	// witness is the first node whose agent takes part in the gossip, or "".
	witness string
	// isUp has the nodes that were read, or that an agent hears or can ping.
	isUp map[string]bool
}

func (l *liveness) add(n *parsedNode) {
	members := n.Members
	isWitness := members.Joined && !members.Isolated && slices.Contains(members.Alive, n.Config.NodeName)
	if l.witness == "" && isWitness && n.Config.GossipPort != 0 {
		l.witness = n.Config.NodeName
	}
	for _, name := range slices.Concat(members.Alive, members.Unattended, members.Forwarding) {
		l.isUp[name] = true
	}
}

// downNodes returns the nodes of the cluster that are down, sorted by name. The control plane needs most of a minute to
// notice a dead node, and the gossip only seconds. A node that has left the gossip is still up if its kubelet has
// reported that the agent is not ready.
func (l *liveness) downNodes(cluster *apiObjects) (down []plan.DownNode) {
	hasReadyAgent := map[string]bool{}
	for _, pod := range cluster.Pods {
		isAgent := pod.Labels["app.kubernetes.io/name"] == "towtank" &&
			pod.Labels["app.kubernetes.io/component"] == "agent"
		if isAgent && model.IsReady(pod) {
			hasReadyAgent[pod.Spec.NodeName] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(cluster.Nodes)) {
		unreported, isUnreported := plan.Unreported(name, &cluster.Nodes[name].Status)
		switch {
		case l.isUp[name]:
		case isUnreported:
			down = append(down, unreported)
		case l.witness != "" && hasReadyAgent[name]:
			evidence := "the agent on " + l.witness + " no longer hears it"
			down = append(down, plan.DownNode{Name: name, Evidence: evidence})
		}
	}
	return down
}
