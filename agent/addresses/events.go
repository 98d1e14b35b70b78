package addresses

import (
	"net/netip"

	"towtank/agent/boundary"
)

// The reasons of the Events about the assignment of an address. They match Antrea's.
const (
	eventAssigned   = "IPAssigned"
	eventUnassigned = "IPUnassigned"
)

// eventTopic is the subject of a Kubernetes Event of an Egress. Repeated Events are suppressed per topic.
type eventTopic int

const (
	topicAssignment eventTopic = iota
	topicPresence
	topicTunnel
	topicFault
	numTopics
)

// recordEventOnce records a Kubernetes Event on the named Egress. It skips the Event as a duplicate if the Egress's
// last Event on the given topic had the same key.
func (w *statusUpdater) recordEventOnce(name string, topic eventTopic, key, eventType, reason, message string) {
	if m := w.historyOf(name); m.lastEventKey[topic] != key {
		m.lastEventKey[topic] = key
		w.env.Cluster.Record(boundary.Ref{Kind: boundary.KindEgress, Name: name}, eventType, reason, message)
	}
}

// recordEvent records a Kubernetes Event about the address assignment of the named Egress, unless the previous such
// Event had the same reason and message.
func (w *statusUpdater) recordEvent(name, eventType, reason, message string) {
	w.recordEventOnce(name, topicAssignment, reason+message, eventType, reason, message)
}

// recordAssigned records a Kubernetes Event on the named Egress, which says that the given addresses are assigned to
// this node. The suffix is appended to the message. The Event is skipped if the previous assignment Event was for the
// same addresses on the same network interfaces, or if an earlier agent process has recorded it.
func (w *statusUpdater) recordAssigned(name string, ips []netip.Addr, suffix string) {
	message := "Assigned address " + join(ips) + " to Node " + w.Cfg.NodeName
	key := message
	for _, ip := range ips {
		key += " " + w.linkOf(ip)
	}
	if m := w.historyOf(name); m.lastEventKey[topicAssignment] == "" && w.EgressNodes.Get(name) == w.Cfg.NodeName {
		m.lastEventKey[topicAssignment] = key // An earlier agent process on this node has recorded the Event.
	}
	w.recordEventOnce(name, topicAssignment, key, "Normal", eventAssigned, message+suffix)
}

// recordUnassigned records a Kubernetes Event that says that this node has dropped the addresses ips. It does so on
// each Egress that has the first of them from a pool, unless that Egress's addresses go to separate nodes (see
// isSplit). The argument why is the reason.
func (w *statusUpdater) recordUnassigned(ips []netip.Addr, why string) {
	for _, u := range w.users.Get(ips[0]) {
		if eg := w.Egresses.Get(u.name); u.fromPool && !w.isSplit(eg) {
			w.recordUnassignedFrom(u.name, join(poolIPs(w.View, eg)), why)
		}
	}
}

// recordUnassignedFrom records on the named Egress that this node has dropped the addresses, unless the previous Event
// said so. The reason why may be empty.
func (w *statusUpdater) recordUnassignedFrom(name, addresses, why string) {
	message := "Unassigned address " + addresses + " from Node " + w.Cfg.NodeName
	w.recordEventOnce(name, topicAssignment, message, "Normal", eventUnassigned, message+clause(why))
}

// recordFault records a warning Event on the named Egress when its holder, this node, loses a link or a router. The
// argument fault is the result of faultObstacle.
func (w *statusUpdater) recordFault(name string, fault obstacle) {
	if fault == (obstacle{}) {
		w.historyOf(name).lastEventKey[topicFault] = ""
		return
	}
	w.recordEventOnce(name, topicFault, fault.message, "Warning", fault.reason, "The address may not work: "+fault.message)
}
