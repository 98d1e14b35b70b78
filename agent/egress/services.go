package egress

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/internal/holding"
	"towtank/agent/serviceip"
)

// tellServices says which addresses of Services this node is to hold now, and which not any more.
func (e *Egress) tellServices() {
	here := map[netip.Addr]bool{}
	for _, eg := range e.sorted {
		if !serviceip.IsService(eg) {
			continue
		}
		for _, ip := range e.given[eg.Name] {
			if e.nodes[ip] != e.env.Cfg.NodeName {
				continue
			}
			here[ip] = true
			if _, told := e.served[ip]; !told {
				e.served[ip] = false
				e.env.Tell(holding.Wanted{Addr: ip, Here: true})
			}
		}
	}
	for _, ip := range slices.SortedFunc(maps.Keys(e.served), netip.Addr.Compare) {
		if !here[ip] {
			delete(e.served, ip)
			e.env.Tell(holding.Wanted{Addr: ip})
		}
	}
}

// puts reports whether the agent is to have an address on this node now. That of a Service waits for its rules.
func (e *Egress) puts(ip netip.Addr) bool {
	node, _ := e.fromPool(ip)
	served, ofService := e.served[ip]
	return node == e.env.Cfg.NodeName && !e.byHand(ip) && (!ofService || served || e.put[ip])
}
