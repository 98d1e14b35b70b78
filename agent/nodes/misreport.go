package nodes

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/nodes/misreport"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/status"
)

// publishCorrections registers a writer that keeps the corrections of this node's InternalIPs in an annotation of its
// Node, for the agents and the controller that start later. It records an Event for each new correction.
func publishCorrections(env *concern.Env, own *reads.Table[string, *corev1.Node]) {
	v := env.View
	want := func(node *corev1.Node) (*corev1.Node, func()) {
		published := misreport.Of(node)
		var all, added misreport.List
		for _, c := range state.Misreports(v.Nodes.Get(node.Name)) {
			switch {
			case published.Own(c.Reported) == c.Own:
				all = append(all, c)
			case v.EgressesAt.Has(c.Reported): // otherwise the watch has delivered a Node from before a new address
				all = append(all, c)
				added = append(added, c)
			}
		}
		if node.Annotations[misreport.Annotation] == all.String() {
			return nil, nil
		}
		return withAnnotation(node, misreport.Annotation, all.String()), func() { warnOfCorrections(env, added) }
	}
	status.NewWriter(env, status.Statuses[*corev1.Node]{Kind: boundary.KindNode, Objects: own, Want: want})
}

func warnOfCorrections(env *concern.Env, corrections misreport.List) {
	node := boundary.Ref{Kind: boundary.KindNode, Name: env.Cfg.NodeName}
	for _, c := range corrections {
		message := fmt.Sprintf("The kubelet reports %s as the node's InternalIP, but that is an Egress or "+
			"load-balancer IP. Towtank keeps using %s. Set the kubelet's --node-ip, or on Talos exclude the pools "+
			"in machine.kubelet.nodeIP.validSubnets.", c.Reported, c.Own)
		env.Log.Info(message)
		env.Cluster.Record(node, corev1.EventTypeWarning, "InternalIPFromPool", message)
	}
}
