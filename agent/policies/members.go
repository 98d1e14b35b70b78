package policies

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/reads"
	"towtank/agent/selection"
	"towtank/agent/state"
)

// member is a Pod with IP addresses, on this node or on another one.
type member struct {
	*state.Peer
	// ranks has the rank of each address in Addresses; see addressOwner. It is nil for Pods on other nodes.
	ranks []int64
	// unknown is set for sandboxes whose Pod is not known, is deleted or has terminated. No selector matches such a
	// member.
	unknown bool
	macs    []string // of its sandboxes on this node
}

// add adds the MAC and IP addresses of the sandbox s to the Pod m. Callers must add the newest sandbox first.
func (m *member) add(s *state.Sandbox) {
	m.macs = append(m.macs, s.MAC)
	for _, ip := range s.IPs {
		if !slices.Contains(m.Addresses, ip.Addr()) {
			m.Addresses = append(m.Addresses, ip.Addr())
			m.ranks = append(m.ranks, rankSandbox+s.Age)
		}
	}
}

// addresses returns m.Addresses, or nil if m is nil.
func (m *member) addresses() []netip.Addr {
	if m == nil {
		return nil
	}
	return m.Addresses
}

// These suffixes are appended to the namespace/name of a local Pod to form its key in enforcer.members, because a Pod
// on another node may have the same name. Sandboxes whose Pod is deleted or has terminated get orphanSuffix, because a
// new Pod may have taken the name.
const (
	localSuffix  = "/here"
	orphanSuffix = "/orphan"
)

func localMember(pod string) string { return pod + localSuffix }

// localMembers returns the two keys in enforcer.members that local sandboxes of the named Pod can have. The first is
// for the current Pod, and the second for sandboxes whose Pod is deleted or has terminated.
func localMembers(pod string) [2]string { return [2]string{pod + localSuffix, pod + orphanSuffix} }

func isLocal(name string) bool { return strings.Count(name, "/") == 2 }

// podOf returns the namespace/name of the Pod for a key of enforcer.members, by removing the suffix that local Pods
// have.
func podOf(name string) string {
	if isLocal(name) {
		return name[:strings.LastIndexByte(name, '/')]
	}
	return name
}

func namespaceOf(key string) string {
	ns, _, _ := strings.Cut(key, "/")
	return ns
}

// addressOwner is a Pod that may currently have a particular address, named by its key in enforcer.members. If several
// Pods have the address, the Pod with the highest rank counts as its owner. From high to low, the order is: local
// sandboxes (newest first), Pods on other nodes, and terminating Pods on other nodes. Remote Pods rank lower because
// their status may be stale, for example after a reboot.
type addressOwner struct {
	name string
	rank int64
}

const (
	rankTerminating = iota
	rankRemote
	rankSandbox // plus Sandbox.Age
)

func (e *enforcer) deriveMembers() {
	e.Peers.Follow(func(key string, _, p *state.Peer, _, has bool) { e.members.Put(key, &member{Peer: p}, has) })
	reads.Each(e.View.SandboxesOf, strings.Compare, func(key string) {
		own := &member{Peer: &state.Peer{}}
		orphaned := &member{Peer: &state.Peer{}, unknown: true}
		pod := e.Pods.Get(key)
		for _, s := range e.View.SandboxesOf.Get(key) {
			if selection.Selectable(pod) && e.View.IsOfItsPod(s) {
				own.Labels, own.Ports = pod.Labels, state.NamedPorts(pod)
				own.add(s)
			} else {
				orphaned.add(s)
			}
		}
		e.members.Put(key+localSuffix, own, len(own.macs) > 0)
		e.members.Put(key+orphanSuffix, orphaned, len(orphaned.macs) > 0)
	})
	byRank := func(a, b addressOwner) int {
		return cmp.Or(cmp.Compare(b.rank, a.rank), strings.Compare(a.name, b.name))
	}
	e.owners = reads.Index(e.members.Table, byRank, func(name string, m *member, add func(netip.Addr, addressOwner)) {
		for i, a := range m.Addresses {
			switch {
			case m.ranks != nil:
				add(a, addressOwner{name, m.ranks[i]})
			case m.Terminating:
				add(a, addressOwner{name, rankTerminating})
			default:
				add(a, addressOwner{name, rankRemote})
			}
		}
	})
}

// ownersOf returns the Pods that most likely have the address a now (see addressOwner for the ranking). It returns
// several only if Pods on other nodes tie, in which case the true owner is unknown.
func (e *enforcer) ownersOf(a netip.Addr) []addressOwner {
	list := e.owners.Get(a)
	n := min(len(list), 1)
	for n < len(list) && list[n].rank == list[0].rank && list[n].rank < rankSandbox {
		n++
	}
	return list[:n]
}

// newIndex returns a label selector index over the Pods in e.members. It includes a Pod only if the function filter
// returns true for the Pod's key. Whenever a selector starts or stops matching a Pod, the index updates e.selectedBy.
// It then calls onMatch with the selector's ID, and with whether the selector matches now.
func (e *enforcer) newIndex(filter func(name string) bool, onMatch func(id string, is bool)) *selection.Index[string] {
	x := selection.New(func(id, name string, is bool) {
		list := e.selectedBy.Peek(name)
		if at, _ := slices.BinarySearch(list, id); is {
			list = slices.Insert(list, at, id)
		} else {
			list = slices.Delete(list, at, at+1)
		}
		e.selectedBy.Put(name, list, len(list) > 0)
		onMatch(id, is)
	})
	e.members.Follow(func(name string, _, m *member, _, has bool) {
		switch {
		case !filter(name):
		case has && !m.unknown:
			x.SetLabels(name, m.Labels, true)
		default:
			x.SetLabels(name, nil, false)
		}
	})
	e.Namespaces.Follow(x.FollowNamespace)
	return x
}
