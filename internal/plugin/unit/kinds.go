// Package unit has the kinds of units. A unit is what the agent renders, applies and retries as one. Its name is its
// kind, a slash and its key: logs, the status and the tank's reports show it.
package unit

import (
	"cmp"
	"net/netip"
	"strings"

	"towtank/agent/boundary"
)

// Kind is all that is decided by the kind of a unit.
type Kind struct {
	Name string
	// Owner is the kind of the Kubernetes object that a unit is there for, "" if there is none.
	Owner string
	// Cookie is the kind of the cookie that its flows have, 0 if it has none.
	Cookie uint64
	// Paced units are rendered in bursts of two Changes, then once a second.
	Paced bool
	// Whole is set if all dirty units of the kind are rendered in one turn, even while the agent starts.
	Whole bool
	// Awaited, if set, returns the key of the unit that the CNI ADD of an interface waits for, "" if there is none.
	Awaited func(a boundary.Attachment, pod string) string
	// Permanent is set if the unit has objects even in an empty cluster.
	Permanent bool
	// Vital is set if no Pod and no Service works without the unit.
	Vital bool
	// Guard is set if the flows of all units of such kinds are written together or not at all. A Guarded unit gets its
	// first flows with them or after them.
	Guard, Guarded bool
	// Wired is set if its links go by the wiring lane, beside the Changes of other units.
	Wired bool
	// Host says what a refused object of the host holds up.
	Host Refusal
	// V6, if set, reports whether the unit with a key is for IPv6, and not for IPv4. Metrics tell them apart.
	V6 func(key string) bool
}

// Refusal is what waits for a refused object of the host.
type Refusal int

// The refusals.
const (
	HoldsAll   Refusal = iota // the whole unit
	HoldsFlows                // its flows, but not the host's other objects
	HoldsNothing
)

// Kinds of cookies, see Cookie.
const (
	CookieHost = 1 + iota
	CookieSandbox
	CookieNode
	CookieService
	CookieAddress // of no unit: an address that several Services share
	CookieEgressIP
	CookiePodEgress
	cookiePolicy // of all guards
	cookieObserve
	cookieDomains
)

// The kinds.
var (
	// Host is what the node needs before any object of the API. Its one key is Only.
	Host = keyed(text, Kind{Name: "host", Cookie: CookieHost, Permanent: true, Vital: true, Host: HoldsFlows})
	// Node is the way to another node, PodIP that to a Pod there whose address is from an IPPool.
	Node  = keyed(text, Kind{Name: "node", Owner: boundary.KindNode, Cookie: CookieNode, Host: HoldsNothing})
	PodIP = keyed(address, Kind{Name: "podip", Cookie: CookieNode, Host: HoldsNothing})
	// Sandbox is one interface of one container.
	Sandbox = keyed(attachment, Kind{Name: "sandbox", Owner: boundary.KindPod, Cookie: CookieSandbox, Wired: true,
		Guarded: true, Awaited: func(a boundary.Attachment, _ string) string { return attachment.format(a) }})
	// ServicePort is one port of a Service, for one family.
	ServicePort = keyed(port, Kind{Name: "svcport", Owner: boundary.KindService, Cookie: CookieService, Paced: true,
		Host: HoldsNothing, V6: func(key string) bool { return port.parse(key).V6 }})
	// ServiceSkip leaves a Service to somebody else, ServiceHealth is its health check listener.
	ServiceSkip   = keyed(text, Kind{Name: "svcskip", Owner: boundary.KindService, Cookie: CookieService})
	ServiceHealth = keyed(text, Kind{Name: "svchealth", Owner: boundary.KindService})
	// ServiceRelay copies ICMP errors for an address to the nodes that answer for it by direct server return.
	ServiceRelay = keyed(address, Kind{Name: "svcrelay", Owner: boundary.KindService, Cookie: CookieService,
		Paced: true})
	// ServiceRest flushes connections to addresses that are served no more. Its one key is Only.
	ServiceRest = keyed(text, Kind{Name: "svcrest", Permanent: true})
	// EgressIP is an address that this node holds or is to hold.
	EgressIP = keyed(address, Kind{Name: "egressip", Owner: boundary.KindEgress, Cookie: CookieEgressIP})
	// EgressHop encrypts the tunnel to an Egress IP of another node.
	EgressHop = keyed(address, Kind{Name: "egresshop", Owner: boundary.KindEgress, Host: HoldsNothing})
	// EgressLocal is what all Egresses share, such as the exemption of the node's addresses. Its one key is Only.
	EgressLocal = keyed(text, Kind{Name: "egresslocal", Cookie: CookieEgressIP})
	// PodEgress is the source address of a Pod of this node. It is Whole, because every sandbox lets its Pod leave the
	// cluster as soon as the Egresses are known.
	PodEgress = keyed(text, Kind{Name: "podegress", Owner: boundary.KindPod, Cookie: CookiePodEgress,
		Whole: true, Awaited: ofFirstInterface})

	// PolicyTables is what a node needs if policies apply to any of its Pods. Its one key is Only.
	PolicyTables = keyed(text, Kind{Name: "policytables", Cookie: cookiePolicy, Guard: true})
	// Shortcuts has the key Only. It is a guard because the Pods that policies select must not take them.
	Shortcuts = keyed(text, Kind{Name: "shortcuts", Cookie: cookiePolicy, Permanent: true, Guard: true})
	// PodPolicy has the connections of a Pod of this node judged, and isolates it.
	PodPolicy = keyed(text, Kind{Name: "podpolicy", Owner: boundary.KindPod, Cookie: cookiePolicy, Guard: true,
		Awaited: ofFirstInterface})
	// PolicyRule is the verdict of a rule. PolicyAddress and PolicyPorts are matches, for all rules that have them.
	PolicyRule    = keyed(text, Kind{Name: "policyrule", Cookie: cookiePolicy, Guard: true})
	PolicyAddress = keyed(network, Kind{Name: "policyaddress", Cookie: cookiePolicy, Guard: true})
	PolicyPorts   = keyed(text, Kind{Name: "policyports", Cookie: cookiePolicy, Guard: true})
	// PolicyDomain allows a Pod an address that it has received from DNS.
	PolicyDomain = keyed(addressPair, Kind{Name: "policydomain", Cookie: cookiePolicy, Guard: true})
	// PodDomains copies the DNS answers of a Pod that has rules with domain names, and holds its denied packets. It is
	// Whole, because it shares a flow with PodPolicy, which a restart must not give to that unit and take back.
	PodDomains = keyed(text, Kind{Name: "poddomains", Owner: boundary.KindPod, Cookie: cookieDomains,
		Whole: true, Awaited: ofFirstInterface})
	// Answers copies the DNS answers of all Pods. Its one key is Only, while the node is observed.
	Answers = keyed(text, Kind{Name: "answers", Cookie: cookieDomains})
	// PeerPod flushes the connections of the address of a Pod of another node that rules have named.
	PeerPod = keyed(address, Kind{Name: "peerpod"})

	// Observe copies new connections to the agent. Its one key is Only, while the node is observed.
	Observe = keyed(text, Kind{Name: "observe", Cookie: cookieObserve, Permanent: true})
)

func ofFirstInterface(a boundary.Attachment, pod string) string {
	if a.First() {
		return pod
	}
	return ""
}

// Only is the key of a kind that has one unit.
const Only = "node"

// Port is the key of a ServicePort.
type Port struct {
	Service string // namespace/name
	Name    string // of the port or, without one, its protocol in lower case
	V6      bool
}

// Way is the key of a PolicyDomain: the address of a Pod, and one that it connects to.
type Way struct{ Client, Server netip.Addr }

// Compare orders ways by their clients.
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
