package pipeline

import (
	"net/netip"
	"strings"

	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
)

// A restarted agent deletes an object that it finds on the node once every kind of unit that could want the object has
// been rendered. This file names those kinds, the object's owners. Too many owners only delay a deletion while a watch
// hangs, but a missing owner cuts traffic. So an object that is not recognised belongs to all kinds.

// The kinds of units that own the objects of each feature.
var (
	ofHost     = unit.SetOf(unit.Host.Kind)
	ofSandbox  = unit.SetOf(unit.Sandbox.Kind)
	ofNode     = unit.SetOf(unit.Node.Kind)
	ofPodIP    = unit.SetOf(unit.PodIP.Kind)
	ofServices = unit.SetOf(unit.ServicePort.Kind, unit.ServiceSkip.Kind, unit.ServiceHealth.Kind,
		unit.ServiceRelay.Kind)
	ofEgress = unit.SetOf(unit.EgressIP.Kind, unit.EgressHop.Kind, unit.EgressVLAN.Kind, unit.EgressLocal.Kind,
		unit.PodEgress.Kind)
	ofPolicies = unit.SetWhere(func(k *unit.Kind) bool { return k.Guard })
	ofDomains  = unit.SetOf(unit.PodDomains.Kind, unit.Answers.Kind)
)

// ownerFinder finds the kinds of units that could want an object on the node.
type ownerFinder struct {
	gateway string
	onNode  func(datapath.Key) bool
	// podIPCookies has the cookies of the unowned flows to remote Pods with IPPool addresses.
	podIPCookies map[uint64]bool
	// formerSetup has the kinds of units that must be rendered before obsolete flows of the node's basic setup can be
	// deleted. An upgrade or a changed setting leaves such flows. They may need the rules and ports that came with
	// them, so all are deleted together.
	formerSetup unit.KindSet
}

// Owners returns the ownerFinder for a node that has the given unowned objects, in any order. The function onNode
// reports whether the node has an object with a key.
func (n *Node) Owners(unowned []datapath.Object, onNode func(datapath.Key) bool) *ownerFinder {
	w := &ownerFinder{gateway: n.Cfg.ToHost.Name, onNode: onNode, podIPCookies: map[uint64]bool{}}
	hostCookie := CookieOf(unit.Host.Of(unit.Only))
	for _, o := range unowned {
		switch f, isFlow := o.(*of.Flow); {
		case !isFlow:
		case f.Cookie() == hostCookie:
			w.formerSetup |= ownersOfStaticFlow(f)
		case leadsToPooledPod(f):
			w.podIPCookies[f.Cookie()] = true
		}
	}
	return w
}

// Of returns the kinds of units that must be rendered before the object o may be deleted.
func (w *ownerFinder) Of(o datapath.Object) unit.KindSet {
	owners := w.ofObject(o)
	if owners.Overlaps(ofHost) {
		owners |= w.formerSetup
	}
	return owners
}

func (w *ownerFinder) ofObject(o datapath.Object) unit.KindSet {
	switch t := o.(type) {
	case *of.Flow:
		return w.ofFlow(t)
	case *of.Group:
		return ofServices
	case *of.Meter:
		if markOfMeter(t.ID) != 0 {
			return ofEgress
		}
	case *ovsdb.Port:
		return ofHost | ofSandbox
	case host.Link:
		if t.Type == host.LinkVeth {
			return ofSandbox
		}
		return ofHost | ofSandbox | ofEgress
	case host.Sysctl:
		return ofHost | ofSandbox | ofEgress
	case host.Address:
		if t.Link == w.gateway {
			return ofHost | ofSandbox
		}
		return ofHost | ofEgress
	case host.Neighbour:
		if t.Link == w.gateway {
			return ofHost | ofSandbox
		}
		return ofEgress
	case host.WireGuardPeer:
		return ofNode
	case host.AllowedIP:
		return w.ofTunnelEnd(t.Prefix)
	case host.Route:
		return w.ofRoute(t)
	case host.Rule:
		if t.Table == fallbackTable {
			return ofServices
		}
		return ofHost | ofEgress
	case host.IPSetEntry:
		return ownersOfSetEntry(t)
	case host.IPTables:
		return ownersOfRule(t)
	case host.Health:
		return ofServices
	}
	return unit.AllKinds
}

func (w *ownerFinder) ofFlow(f *of.Flow) unit.KindSet {
	cookie := f.Cookie()
	switch cookie >> 56 {
	case CookieSandbox:
		return ofSandbox
	case CookieNode:
		return w.ofPeerFlow(f)
	case CookieService, CookieAddress:
		return ofServices
	case CookieEgressIP, CookiePodEgress:
		return ofEgress
	}
	switch {
	case cookie == CookieOf(unit.Host.Of(unit.Only)):
		return ofHost
	case cookie == CookieOf(unit.Observe.Of(unit.Only)):
		return unit.SetOf(unit.Observe.Kind) | ofPolicies
	case unit.IsGuardCookie(cookie):
		return ofPolicies
	case unit.IsDomainsCookie(cookie):
		return ofDomains | ofPolicies
	}
	return unit.AllKinds
}

// ofPeerFlow returns the owners of a flow for another node, or for a remote Pod with an IPPool address.
func (w *ownerFinder) ofPeerFlow(f *of.Flow) unit.KindSet {
	owners := ofNode
	if w.podIPCookies[f.Cookie()] {
		owners = ofPodIP
	}
	if f.Table() == TableDSR || f.Table() == TableEndpointDNAT { // wanted if any Service uses direct server return
		owners |= ofServices
	}
	return owners
}

// ownersOfStaticFlow returns the kinds of units that a flow of the node's basic setup waits for. After an upgrade, the
// old flows of those kinds may rely on the flow until they are replaced.
func ownersOfStaticFlow(f *of.Flow) unit.KindSet {
	forwarding := ofHost | ofSandbox | ofNode | ofServices
	if len(f.Actions()) == 0 { // no forwarding relies on a flow that drops, such as that of dropUnencrypted
		return ofHost | ofNode
	}
	switch f.Table() {
	case TableNodePortMark: // a former address of the node
		return ofHost | ofServices
	case tableShortcut: // with policies, a guard renders the shortcuts
		return forwarding | ofPolicies
	}
	return forwarding
}

// isInSet reports whether the node's ipset with the given base name has an entry for exactly the prefix p.
func (w *ownerFinder) isInSet(base string, p netip.Prefix) bool {
	entry, err := host.NetEntry(setName(base, p.Addr().Is6()), p)
	return err == nil && w.onNode(entry.Key())
}

// ofTunnelEnd returns the owners of the objects that encrypt tunnel packets for p, a node's address or an Egress IP.
func (w *ownerFinder) ofTunnelEnd(p netip.Prefix) unit.KindSet {
	if w.isInSet(setNodes, p) {
		return ofNode
	}
	return ofNode | ofEgress
}

func (w *ownerFinder) ofRoute(r host.Route) unit.KindSet {
	switch {
	case r.Table == fallbackTable:
		return ofServices
	case r.Dev == WireGuardLink:
		return w.ofTunnelEnd(r.Dst)
	case r.Table != hostTable && r.Table != replyTable:
		return ofHost | ofEgress
	case !r.Dst.IsSingleIP():
		return ofHost | ofNode
	case r.Table == replyTable && r.Dst.Addr() == ServiceVIP(true):
		return ofNode // the next hop of the routes to other nodes' Pods
	case !r.Via.IsValid():
		return ofHost | ofSandbox
	}
	// The routes to a Pod and to a Service's address look alike, but each comes with an entry in its own ipset.
	isPod := w.isInSet(setPods, r.Dst)
	isService := w.isInSet(setServices, r.Dst)
	switch {
	case isPod && !isService:
		return ofPodIP
	case isService && !isPod:
		return ofServices
	}
	return ofHost | ofPodIP | ofServices | ofEgress
}

func ownersOfSetEntry(e host.IPSetEntry) unit.KindSet {
	element, err := host.ParseElement(e.Element)
	if err != nil {
		return unit.AllKinds
	}
	switch set := strings.TrimSuffix(e.Set, "6"); {
	case set == setPods && element.Net.IsSingleIP():
		return ofSandbox | ofPodIP
	case set == setPods:
		return ofHost | ofNode
	case set == setNodes:
		return ofNode | ofPodIP
	case set == setServices && !element.Net.IsSingleIP():
		return ofHost
	case set == setServices, set == setNodePorts, set == setExternals, set == setDirect:
		return ofServices
	}
	return unit.AllKinds
}

// ownersOfRule returns the owners of an iptables rule. Chains and the jumps to them belong to all kinds, because they
// must outlive their rules, and do nothing without them.
func ownersOfRule(r host.IPTables) unit.KindSet {
	if r.Rule == "" || !strings.HasPrefix(r.Chain, "TOWTANK-") {
		return unit.AllKinds
	}
	if r.Priority == bandEncrypted {
		return ofHost
	}
	switch r.Table + " " + r.Chain {
	case "nat " + chainPrerouting, "nat " + chainOutput, "raw " + chainRawIn, "raw " + chainRawOut:
		return ofHost | ofServices
	case "nat " + chainPostrouting, "nat " + chainSourcePort:
		return ofHost | ofSandbox
	case "nat " + chainEgress:
		return ofHost | ofSandbox | ofEgress
	case "mangle " + chainPostrouting:
		return ofHost | ofPolicies
	case "mangle " + chainEncrypted, "filter " + chainFilterOut, "filter " + chainAccept,
		"raw " + chainNodeOnly, "nat " + chainNodeOnly, "filter " + chainNodeOnly:
		return ofHost
	case "mangle " + chainMark, "mangle " + chainMarkOut, "mangle " + chainForward, "mangle " + chainInput:
		return ofHost | ofEgress
	case "filter " + chainInput, "filter " + chainForward:
		if r.Priority == priorityMovingInput || r.Priority == priorityMovingForward {
			return ofHost | ofEgress
		}
		return ofHost | ofServices
	}
	return unit.AllKinds
}
