package kube

import (
	"fmt"
	"net/netip"
)

// addressPool allocates cluster IPs from a Service network in round-robin order, so that a freed address is not reused
// right away.
type addressPool struct {
	network     netip.Prefix
	used        map[netip.Addr]bool
	first, last netip.Addr // last is the latest automatic allocation, or invalid
	// extra holds the pools of ServiceCIDR objects, which are used when network is full.
	extra []*addressPool
}

// newAddressPool returns a pool for the network p. Allocation starts at the second host address, because the first is
// reserved for the API server's Service.
func newAddressPool(p netip.Prefix) (*addressPool, error) {
	first := p.Masked().Addr().Next().Next()
	if !p.Contains(first) {
		return nil, fmt.Errorf("cluster: the Service network %s has no room", p)
	}
	return &addressPool{network: p.Masked(), used: make(map[netip.Addr]bool), first: first}, nil
}

// next returns the next free address, or false if the pool is full. It does not allocate the address; take does.
func (p *addressPool) next() (netip.Addr, bool) {
	start := p.first
	if p.last.IsValid() {
		start = p.last.Next()
	}
	for a := start; p.contains(a); a = a.Next() {
		if !p.used[a] {
			return a, true
		}
	}
	for a := p.first; a != start && p.contains(a); a = a.Next() {
		if !p.used[a] {
			return a, true
		}
	}
	for _, m := range p.extra {
		if a, ok := m.next(); ok {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// poolFor returns the pool whose network contains the given address: either p itself or one of the pools in p.extra. It
// returns nil if there is no such pool.
func (p *addressPool) poolFor(a netip.Addr) *addressPool {
	if p.contains(a) {
		return p
	}
	for _, m := range p.extra {
		if m.contains(a) {
			return m
		}
	}
	return nil
}

// contains reports whether the given address is a host address of the pool's network. The network address and the IPv4
// broadcast address are not host addresses.
func (p *addressPool) contains(a netip.Addr) bool {
	return p.network.Contains(a) && a != p.network.Addr() && (a.Is6() || p.network.Contains(a.Next()))
}

func (p *addressPool) take(a netip.Addr) { p.used[a] = true }

func (p *addressPool) free(a netip.Addr) { delete(p.used, a) }

// portPool allocates node ports from the inclusive range from..to, in round-robin order.
type portPool struct {
	from, to, last int32
	used           map[int32]bool
}

func newPortPool(from, to int32) *portPool {
	return &portPool{from: from, to: to, last: from - 1, used: make(map[int32]bool)}
}

// next returns the next free port that is not in the set skip, or false if there is none. It does not allocate the
// port.
func (p *portPool) next(skip map[int32]bool) (int32, bool) {
	size := p.to - p.from + 1
	for i := range size {
		if n := p.from + (p.last+1-p.from+i)%size; !p.used[n] && !skip[n] {
			return n, true
		}
	}
	return 0, false
}

func (p *portPool) contains(n int32) bool { return n >= p.from && n <= p.to }

func (p *portPool) take(n int32) { p.used[n] = true }

func (p *portPool) free(n int32) { delete(p.used, n) }
