// Package unit defines the kinds of units, their names and their flow cookies. A unit is a set of objects that the
// agent renders, applies and retries together. Its name has the form KIND/KEY, and appears in logs, the agent's status
// and the tank's reports. Start with [Kind], and with the list of kinds in kinds.go.
package unit

import (
	"cmp"
	"net/netip"
	"strings"

	"towtank/agent/boundary"
)

// Kind describes how the agent treats all units of one kind. A unit is a set of datapath objects that the agent
// computes, applies and retries together, such as the flows of one Service port.
type Kind struct {
	Name string
	// Owner is the kind of the Kubernetes object that owns such a unit, or "" if there is none.
	Owner string
	// Cookie is the cookie kind of the unit's flows, such as CookieHost, or 0 if the unit has no flows.
	Cookie uint64
	// Paced is set if rendering is rate-limited, to a burst of two and then once a second.
	Paced bool
	// Whole is set if all dirty units of the kind are rendered in one turn, even while the agent starts.
	Whole bool
	// Awaited, if set, returns the key of the unit that the CNI ADD for the attachment a of pod must wait for, or "" if
	// there is none.
	Awaited func(a boundary.Attachment, pod string) string
	// Permanent is set if the unit has objects even in an empty cluster.
	Permanent bool
	// Vital is set if no Pod and no Service works without the unit.
	Vital bool
	// Guard is set for the kinds of network policies, whose flows are all written together or not at all. A Guarded
	// unit gets its first flows with the guards' flows or after them.
	Guard, Guarded bool
	// Wired is set if the unit's links are created and deleted on the wiring lane, in parallel with Changes.
	Wired bool
	// Host determines which of the unit's objects must wait when one of its host objects is rejected.
	Host Refusal
	// V6, if set, reports whether the unit with key is for IPv6 rather than IPv4. Metrics use it as a label.
	V6 func(key string) bool

	asSet KindSet // the set that has only this kind
}

// Refusal says which objects the agent postpones when the kernel rejects a route or another host object. The choices
// are all objects of the same unit (a set that the agent applies together), the flows of that unit, or only the
// rejected object.
type Refusal int

// The values of Refusal. Each names the objects that the agent postpones when the kernel rejects one host object of a
// unit.
const (
	HoldsAll     Refusal = iota // all objects of the unit
	HoldsFlows                  // its flows, but not its other host objects
	HoldsNothing                // only the rejected object
)

// The cookie kinds. One of these values is stored in the high bits of each flow's OpenFlow cookie, to show what the
// flow is for, such as a Service or another node. See Cookie for the layout.
const (
	CookieHost = 1 + iota
	CookieSandbox
	CookieNode
	CookieService
	CookieAddress // an address that several Services share; no kind of unit has it
	CookieEgressIP
	CookiePodEgress
	cookiePolicy // shared by all guards
	cookieObserve
	cookieDomains
)

// The kinds of units. A unit is a set of datapath objects that the agent computes, applies and retries together.
var (
	// Host is the node's basic setup, which depends on no API object. Its only key is Only.
	Host = keyed(text, Kind{Name: "host", Cookie: CookieHost, Permanent: true, Vital: true, Host: HoldsFlows})
	// Node has the flows and routes to another node. PodIP has those to a remote Pod whose address is from an IPPool.
	Node  = keyed(text, Kind{Name: "node", Owner: boundary.KindNode, Cookie: CookieNode, Host: HoldsNothing})
	PodIP = keyed(address, Kind{Name: "podip", Cookie: CookieNode, Host: HoldsNothing})
	// Sandbox is one interface of one container.
	Sandbox = keyed(attachment, Kind{Name: "sandbox", Owner: boundary.KindPod, Cookie: CookieSandbox, Wired: true,
		Guarded: true, Awaited: func(a boundary.Attachment, _ string) string { return attachment.format(a) }})
	// ServicePort is one port of a Service in one IP family.
	ServicePort = keyed(port, Kind{Name: "svcport", Owner: boundary.KindService, Cookie: CookieService, Paced: true,
		Host: HoldsNothing, V6: func(key string) bool { return port.parse(key).V6 }})
	// ServiceSkip exempts a Service from the agent's load balancing, so that another proxy can handle it. ServiceHealth
	// is a Service's health check listener.
	ServiceSkip   = keyed(text, Kind{Name: "svcskip", Owner: boundary.KindService, Cookie: CookieService})
	ServiceHealth = keyed(text, Kind{Name: "svchealth", Owner: boundary.KindService})
	// ServiceRelay copies ICMP errors for an address to the nodes that answer for it by direct server return.
	ServiceRelay = keyed(address, Kind{Name: "svcrelay", Owner: boundary.KindService, Cookie: CookieService,
		Paced: true})
	// ServiceRest flushes connections to addresses that no Service has any more. Its only key is Only.
	ServiceRest = keyed(text, Kind{Name: "svcrest", Permanent: true})
	// EgressIP is an Egress IP that this node holds or is about to hold.
	EgressIP = keyed(address, Kind{Name: "egressip", Owner: boundary.KindEgress, Cookie: CookieEgressIP})
	// EgressHop routes and encrypts the tunnel to an Egress IP of another node.
	EgressHop = keyed(address, Kind{Name: "egresshop", Owner: boundary.KindEgress, Host: HoldsNothing})
	// EgressVLAN keeps the VLAN device of a pool address that this node could take, so that it can probe the router.
	EgressVLAN = keyed(address, Kind{Name: "egressvlan", Owner: boundary.KindEgress})
	// EgressLocal has the objects that all Egresses share, such as the exemption of the node's addresses. Its only key
	// is Only.
	EgressLocal = keyed(text, Kind{Name: "egresslocal", Cookie: CookieEgressIP})
	// PodEgress selects the Egress source address of a local Pod. It is Whole, because every sandbox lets its Pod's
	// traffic leave the cluster as soon as the Egresses are known.
	PodEgress = keyed(text, Kind{Name: "podegress", Owner: boundary.KindPod, Cookie: CookiePodEgress,
		Whole: true, Awaited: ofFirstInterface})

	// PolicyTables has the basic flows that a node needs if policies apply to any of its Pods. Its only key is Only.
	PolicyTables = keyed(text, Kind{Name: "policytables", Cookie: cookiePolicy, Guard: true})
	// Shortcuts has the pipeline's fast paths. It is a guard, because Pods that policies select must not use them. Its
	// only key is Only.
	Shortcuts = keyed(text, Kind{Name: "shortcuts", Cookie: cookiePolicy, Permanent: true, Guard: true})
	// PodPolicy sends the connections of a local Pod through the policy tables, and isolates the Pod.
	PodPolicy = keyed(text, Kind{Name: "podpolicy", Owner: boundary.KindPod, Cookie: cookiePolicy, Guard: true,
		Awaited: ofFirstInterface})
	// PolicyRule has the action of one rule. PolicyAddress and PolicyPorts have the match flows for an address or
	// ports, shared by all rules that use them.
	PolicyRule    = keyed(text, Kind{Name: "policyrule", Cookie: cookiePolicy, Guard: true})
	PolicyAddress = keyed(network, Kind{Name: "policyaddress", Cookie: cookiePolicy, Guard: true})
	PolicyPorts   = keyed(text, Kind{Name: "policyports", Cookie: cookiePolicy, Guard: true})
	// PolicyDomain allows a Pod to connect to an address that it has received from DNS.
	PolicyDomain = keyed(addressPair, Kind{Name: "policydomain", Cookie: cookiePolicy, Guard: true})
	// PodDomains copies the DNS replies for a Pod with domain name rules to the agent, and holds the Pod's denied
	// packets.
	PodDomains = keyed(text, Kind{Name: "poddomains", Owner: boundary.KindPod, Cookie: cookieDomains,
		Awaited: ofFirstInterface})
	// Answers copies the DNS replies for all Pods to the agent while the node is observed. Its only key is Only.
	Answers = keyed(text, Kind{Name: "answers", Cookie: cookieDomains})
	// PeerPod flushes the conntrack entries for the address of a remote Pod that policy rules have selected.
	PeerPod = keyed(address, Kind{Name: "peerpod"})

	// Observe copies new connections to the agent while the node is observed. Its only key is Only.
	Observe = keyed(text, Kind{Name: "observe", Cookie: cookieObserve, Permanent: true})
)

func ofFirstInterface(a boundary.Attachment, pod string) string {
	if a.First() {
		return pod
	}
	return ""
}

// Only is a fixed key for unit names, which have the form KIND/KEY. It is used if a node has just one unit of a kind,
// as in "host/node".
const Only = "node"

// Port identifies one port of a Service in one IP family. It is the key for units of the kind ServicePort.
type Port struct {
	Service string // namespace/name
	Name    string // the port's name or, if it has none, its protocol in lower case
	V6      bool
}

// Way is a pair of addresses: a client Pod, and a server that the Pod connects to. It identifies a unit of the kind
// PolicyDomain, whose flows allow such connections after a DNS reply.
type Way struct{ Client, Server netip.Addr }

// Compare orders w and o by client address, and then by server address.
func (w Way) Compare(o Way) int {
	return cmp.Or(w.Client.Compare(o.Client), w.Server.Compare(o.Server))
}

var (
	addressPair = keySyntax[Way]{
		func(w Way) string { return w.Client.String() + "/" + w.Server.String() },
		func(s string) Way {
			client, server, _ := strings.Cut(s, "/")
			return Way{address.parse(client), address.parse(server)}
		},
	}
	text    = keySyntax[string]{func(s string) string { return s }, func(s string) string { return s }}
	address = keySyntax[netip.Addr]{netip.Addr.String, func(s string) netip.Addr {
		a, _ := netip.ParseAddr(s)
		return a
	}}
	network = keySyntax[netip.Prefix]{netip.Prefix.String, func(s string) netip.Prefix {
		p, _ := netip.ParsePrefix(s)
		return p
	}}
	attachment = keySyntax[boundary.Attachment]{
		func(a boundary.Attachment) string { return a.ContainerID + "/" + a.Ifname },
		func(s string) boundary.Attachment {
			i := strings.LastIndexByte(s, '/')
			return boundary.Attachment{ContainerID: s[:max(i, 0)], Ifname: s[i+1:]}
		},
	}
	port = keySyntax[Port]{
		func(p Port) string {
			if p.V6 {
				return p.Service + ":" + p.Name + "/v6"
			}
			return p.Service + ":" + p.Name + "/v4"
		},
		func(s string) Port {
			service, rest, _ := strings.Cut(s, ":")
			name, family, _ := strings.Cut(rest, "/")
			return Port{service, name, family == "v6"}
		},
	}
)
