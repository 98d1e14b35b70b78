package ctscan

import (
	"net/netip"
	"slices"

	"towtank/datapath/host"
)

// maxNetworks is the size above which a Scope stops listing networks, and contains all addresses.
const maxNetworks = 1024

// Scope is a set of networks. The zero value is empty. Copies share their storage, so add to only one of them.
type Scope struct {
	all      bool
	networks map[netip.Prefix]bool
	lengths  []int // the prefix lengths in networks, sorted
}

// Everything returns the Scope that contains all addresses.
func Everything() Scope { return Scope{all: true} }

// IsEverything reports whether s is the result of Everything, or has grown too large to list its networks.
func (s Scope) IsEverything() bool { return s.all }

// IsEmpty reports whether s contains no address.
func (s Scope) IsEmpty() bool { return !s.all && len(s.networks) == 0 }

// Add adds a network to s.
func (s *Scope) Add(network netip.Prefix) {
	if s.all {
		return
	}
	if s.networks == nil {
		s.networks = map[netip.Prefix]bool{}
	}
	s.networks[network.Masked()] = true
	if i, found := slices.BinarySearch(s.lengths, network.Bits()); !found {
		s.lengths = slices.Insert(s.lengths, i, network.Bits())
	}
	if len(s.networks) > maxNetworks {
		*s = Everything()
	}
}

// AddAll adds the networks of other to s.
func (s *Scope) AddAll(other Scope) {
	if other.all {
		*s = other
	}
	for network := range other.networks { //determinism:ignore a scope is a set
		s.Add(network)
	}
}

// Contains reports whether a network of s contains the address a.
func (s Scope) Contains(a netip.Addr) bool {
	for _, bits := range s.lengths {
		if network, err := a.Prefix(bits); err == nil && s.networks[network] {
			return true
		}
	}
	return s.all
}

// RoutesEvent reports that other software has changed routes or policy rules, so that the packets for the addresses in
// Scope may leave by another device.
type RoutesEvent struct{ Scope Scope }

// CanMoveFlows reports whether adding or deleting the route r calls for a RoutesEvent. The kernel's link-local and
// multicast routes do not, which matters because each Pod's link has them.
func CanMoveFlows(r host.Route) bool {
	dst := r.Dst.Addr()
	return r.Proto != host.ProtoTowtank && r.Table != host.TableLocal && !dst.IsLinkLocalUnicast() && !dst.IsMulticast()
}
