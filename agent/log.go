package agent

import (
	"slices"

	"k8s.io/klog/v2"

	"towtank/agent/boundary"
)

// logMembers logs the other nodes that join or leave the gossip with the event ev. It must be called before ev is
// applied to the tables.
func (l *Loop) logMembers(ev any) {
	members, ok := ev.(boundary.MembersEvent)
	if !ok {
		return
	}
	was := l.env.View.Alive()
	if slices.Equal(was, members.Alive) {
		return
	}
	for _, node := range l.peersOnlyIn(was, members.Alive) {
		why := "it has left the gossip, or has stopped answering"
		switch {
		case !l.env.View.NodeTraits.Holds(node):
			why = "its Node was deleted"
		case slices.Contains(members.Switchless, node):
			why = "the node answers pings, but its agent and its Open vSwitch have stopped"
		case slices.Contains(members.Forwarding, node):
			why = "its agent is silent, but it keeps its addresses while it may forward; see the setting agentGrace"
		case slices.Contains(members.Unattended, node):
			why = "the node answers pings, but its agent has been silent for too long"
		}
		l.env.Log.Info("Lost member", "node", node, "reason", why)
	}
	const maxNames = 10 // An agent that starts finds the whole cluster at once.
	if found := l.peersOnlyIn(members.Alive, was); len(found) > 0 {
		l.env.Log.Info("Found members", "count", len(found), "nodes", found[:min(len(found), maxNames)])
	}
}

// peersOnlyIn returns the given nodes, without this node and without those in the sorted list except.
func (l *Loop) peersOnlyIn(nodes, except []string) (peers []string) {
	for _, node := range nodes {
		if _, found := slices.BinarySearch(except, node); !found && node != l.env.Cfg.NodeName {
			peers = append(peers, node)
		}
	}
	return peers
}

// withLoggedReply returns a copy of a CNI ADD or DEL whose Reply also logs the outcome. It returns other requests
// unchanged.
func (l *Loop) withLoggedReply(req *boundary.CNIRequest) *boundary.CNIRequest {
	if req.Verb != boundary.CNIAdd && req.Verb != boundary.CNIDel {
		return req
	}
	logged := *req
	logged.Reply = func(r boundary.CNIReply) {
		pod := klog.KRef(req.PodNamespace, req.PodName)
		log := l.env.Log.WithValues("pod", pod, "interface", req.Ifname, "container", req.ContainerID)
		switch {
		case r.Err != nil: // The runtime retries, and reports the error on the Pod.
			log.Info("Refused CNI request", "command", req.Verb, "reason", r.Err.Msg)
		case req.Verb == boundary.CNIDel:
			log.Info("Removed Pod")
		case r.Result != nil:
			log.Info("Added Pod", "addresses", r.Result.IPs)
		}
		req.Reply(r)
	}
	return &logged
}
