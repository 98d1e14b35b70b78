package egress

import (
	"net/netip"

	"towtank/agent/boundary"
)

// The reasons of Events about who has an address, as Antrea names them.
const (
	eventAssigned   = "IPAssigned"
	eventUnassigned = "IPUnassigned"
)

// topic is what an Event of an Egress is about. Each topic is told once for each change.
type topic int

const (
	ofAssignment topic = iota
	ofPresence
	ofTunnel
	topics
)

// tellOnce records a Kubernetes Event, unless the last one of its topic had the same gist.
func (w *statuses) tellOnce(name string, of topic, gist, eventType, reason, message string) {
	if m := w.memoryOf(name); m.told[of] != gist {
		m.told[of] = gist
		w.env.Cluster.Record(boundary.Ref{Kind: boundary.KindEgress, Name: name}, eventType, reason, message)
	}
}

// tell tells where the address of an Egress is, or why it is nowhere.
func (w *statuses) tell(name, eventType, reason, message string) {
	w.tellOnce(name, ofAssignment, reason+message, eventType, reason, message)
}

// tellAssigned tells that addresses are on this node, and again when they are on other links.
func (w *statuses) tellAssigned(name string, ips []netip.Addr, why string) {
	message := "Assigned address " + join(ips) + " to Node " + w.Cfg.NodeName
	gist := message
	for _, ip := range ips {
		gist += " " + w.linkOf(ip)
	}
	if m := w.memoryOf(name); m.told[ofAssignment] == "" && w.EgressNodes.Get(name) == w.Cfg.NodeName {
		m.told[ofAssignment] = gist // by an earlier process of this node
	}
	w.tellOnce(name, ofAssignment, gist, "Normal", eventAssigned, message+why)
}

// What an Egress says where its address is on another node than a Pod, and no tunnel leads there.
const (
	reasonNoTunnel = "NoTunnel"
	noTunnel       = "with trafficMode noEncap there are no tunnels"
)

// tellCutOff says so of a Pod of this node, once it is known that its address is elsewhere.
// The first Pod stands for all.
func (w *statuses) tellCutOff(pod string) {
	if w.Cfg.HasTunnel() || !w.Synced(w.placeAfter...) || !w.SandboxesOf.Has(pod) {
		return
	}
	for _, x := range w.exitsOf(pod) {
		if holder := w.reported.Get(x.ip); holder != "" && holder != w.Cfg.NodeName {
			w.tellOnce(x.egress, ofTunnel, join(w.given.Get(x.egress)), "Warning", reasonNoTunnel,
				"Pod "+pod+" on node "+w.Cfg.NodeName+" cannot leave with "+x.ip.String()+
					", which is on another node, and is silent towards the outside: "+noTunnel)
		}
	}
}
