package policy

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/internal/reads"
	"towtank/agent/internal/selection"
	"towtank/agent/internal/state"
)

// member is a Pod with addresses.
type member struct {
	*state.Peer
	// claims says for each address how sure it is that the Pod has it, see holder. It is nil on other nodes.
	claims []int64
	// unknown is set for a sandbox whose Pod is gone or has ended. No selector picks it.
	unknown bool
	macs    []string // of its sandboxes on this node
}

// add adds a sandbox. The newest one comes first.
func (m *member) add(s *state.Sandbox) {
	m.macs = append(m.macs, s.MAC)
	for _, ip := range s.IPs {
		if !slices.Contains(m.Addresses, ip.Addr()) {
			m.Addresses = append(m.Addresses, ip.Addr())
			m.claims = append(m.claims, claimOfSandbox+s.Age)
		}
	}
}

// addresses are none of nil.
func (m *member) addresses() []netip.Addr {
	if m == nil {
		return nil
	}
	return m.Addresses
}

// The name of a member on this node is that of its Pod and a suffix, because a Pod of another node may have the same
// name. The sandboxes whose Pod is gone or has ended are a second member: a new Pod may have taken the name.
const (
	here   = "/here"
	orphan = "/orphan"
)

func memberHere(pod string) string { return pod + here }

// membersHere returns the names of the members that the sandboxes with a Pod's name can belong to.
func membersHere(pod string) [2]string { return [2]string{pod + here, pod + orphan} }

func isHere(name string) bool { return strings.Count(name, "/") == 2 }

// podOf returns the namespace/name of a member's Pod.
func podOf(name string) string {
	if isHere(name) {
		return name[:strings.LastIndexByte(name, '/')]
	}
	return name
}

func namespaceOf(key string) string {
	ns, _, _ := strings.Cut(key, "/")
	return ns
}

// holder is a member that claims an address. The highest claim counts: the newest sandbox of this node, else the Pods
// of other nodes, and of those the terminating ones last. Their statuses may be outdated, as after a reboot.
type holder struct {
	name  string
	claim int64
}

const (
	claimOfTerminating = iota
	claimOfRemote
	claimOfSandbox // plus its age
)

func (e *enforcer) deriveMembers() {
	e.Peers.Follow(func(key string, _, p *state.Peer, _, has bool) { e.members.Put(key, &member{Peer: p}, has) })
	reads.Each(e.View.SandboxesOf, strings.Compare, func(key string) {
		own := &member{Peer: &state.Peer{}}
		left := &member{Peer: &state.Peer{}, unknown: true}
		pod := e.Pods.Get(key)
		for _, s := range e.View.SandboxesOf.Get(key) {
			if selection.Selectable(pod) && e.View.IsOfItsPod(s) {
				own.Labels, own.Ports = pod.Labels, state.NamedPorts(pod)
				own.add(s)
			} else {
				left.add(s)
			}
		}
		e.members.Put(key+here, own, len(own.macs) > 0)
		e.members.Put(key+orphan, left, len(left.macs) > 0)
	})
	surest := func(a, b holder) int { return cmp.Or(cmp.Compare(b.claim, a.claim), strings.Compare(a.name, b.name)) }
	e.holders = reads.Index(e.members.Table, surest, func(name string, m *member, add func(netip.Addr, holder)) {
		for i, a := range m.Addresses {
			switch {
			case m.claims != nil:
				add(a, holder{name, m.claims[i]})
			case m.Terminating:
				add(a, holder{name, claimOfTerminating})
			default:
				add(a, holder{name, claimOfRemote})
			}
		}
	})
}

// holdersOf returns the members of which one has an address.
func (e *enforcer) holdersOf(a netip.Addr) []holder {
	list := e.holders.Get(a)
	n := min(len(list), 1)
	for n < len(list) && list[n].claim == list[0].claim && list[n].claim < claimOfSandbox {
		n++
	}
	return list[:n]
}

// newIndex returns an index of the members that take accepts, which keeps e.picked. It calls changed, too.
func (e *enforcer) newIndex(take func(name string) bool, changed func(id string, is bool)) *selection.Index[string] {
	x := selection.New(func(id, name string, is bool) {
		list := e.picked.Peek(name)
		if at, _ := slices.BinarySearch(list, id); is {
			list = slices.Insert(list, at, id)
		} else {
			list = slices.Delete(list, at, at+1)
		}
		e.picked.Put(name, list, len(list) > 0)
		changed(id, is)
	})
	e.members.Follow(func(name string, _, m *member, _, has bool) {
		switch {
		case !take(name):
		case has && !m.unknown:
			x.SetLabels(name, m.Labels, true)
		default:
			x.SetLabels(name, nil, false)
		}
	})
	e.Namespaces.Follow(x.FollowNamespace)
	return x
}
