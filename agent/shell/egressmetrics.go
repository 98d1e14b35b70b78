package shell

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"towtank/agent"
	"towtank/agent/internal/state"
	"towtank/agent/serviceip"
	"towtank/datapath"
)

// natUsageMaxAge is how long a reading of conntrack is cached between scrapes. The table can have a million entries.
const natUsageMaxAge = 15 * time.Second

// NATUsage provides the metrics about the conntrack entries of Egress IPs. It caches the result of Read.
type NATUsage struct {
	Read func() (datapath.NATUsage, error)

	mu     sync.Mutex
	last   datapath.NATUsage
	err    error
	readAt time.Time
}

// sample adds the conntrack metrics for this node's egressIPs to the Prometheus scrape s. It adds nothing if u is nil,
// egressIPs is empty, or conntrack cannot be read. Reading conntrack can be slow, so sample must not run on the queue's
// goroutine.
func (u *NATUsage) sample(s *sample, egressIPs []netip.Addr) {
	if u == nil || len(egressIPs) == 0 {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.readAt) > natUsageMaxAge {
		u.last, u.err = u.Read()
		u.readAt = time.Now()
	}
	if u.err != nil {
		return
	}
	for _, ip := range egressIPs {
		s.gauge("egress_connections", "Number of conntrack entries that use an Egress IP of this node, by address.",
			u.last.Connections[ip], "address", ip.String())
	}
	s.counter("egress_port_failures_total",
		"Number of packets for which conntrack could not add an entry, mostly for lack of a source port.",
		u.last.Clashes)
}

// sampleEgresses adds a gauge to the scrape s: the number of Egresses whose status does not show them as assigned to a
// node. It also stores this node's Egress IPs in s.egressIPs, for NATUsage.
func sampleEgresses(s *sample, loop *agent.Loop) {
	env := loop.Env()
	without := 0
	isEgressIP := map[netip.Addr]bool{}
	for _, eg := range env.Egresses {
		if serviceip.IsService(eg) {
			continue
		}
		if !eg.Status.Assigned() {
			without++
		}
		for _, ip := range state.EgressAddresses(eg) {
			isEgressIP[ip] = true
		}
	}
	s.gauge("egresses_without_holder", "Number of Egresses that lack an address, or a healthy node for an address.",
		without)
	s.egressIPs = slices.DeleteFunc(env.Marks.All(), func(ip netip.Addr) bool { return !isEgressIP[ip] })
}
