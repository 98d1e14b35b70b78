//go:build linux

package linux

import (
	"fmt"

	"github.com/vishvananda/netlink"

	"towtank/datapath"
)

// Dump implements datapath.Host. It reads all of Towtank's objects on the node, such as links, routes and iptables
// rules, and passes them to the callback done. The result reflects all writes that were requested before the call, and
// may reflect later ones.
//
// Dump reads iptables and ipsets on a separate thread, so that writes do not have to wait. That read takes seconds on a
// node where kube-proxy has many Services.
func (h *Host) Dump(done func([]datapath.Object, error)) {
	h.enqueue(func() {
		go func() {
			var filters netfilterDump
			err := h.enterNodeNetns()
			if err == nil {
				filters, err = readNetfilter()
			}
			h.enqueue(func() {
				var objects []datapath.Object
				if err == nil {
					err = retryInterruptedDump(func() (err error) {
						objects, err = h.dump(filters)
						return err
					})
				}
				h.cfg.Post(func() { done(objects, err) })
			})
		}()
	})
}

// netfilterDump holds the part of the node's state that Host.Dump reads by running external programs: Towtank's
// iptables rules and the ipsets with Towtank's name prefix.
type netfilterDump struct {
	rules []datapath.Object
	sets  map[string]*liveSet
}

func readNetfilter() (n netfilterDump, err error) {
	if n.rules, err = dumpTables(); err == nil {
		n.sets, err = readSets()
	}
	return n, err
}

// linkList returns all network links in the calling thread's namespace, and a map from interface index to link name.
func linkList() ([]netlink.Link, map[int]string, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, nil, fmt.Errorf("links: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
	}
	return links, names, nil
}

// dump returns all of Towtank's objects on the node, such as links, addresses and routes. It takes the iptables rules
// and ipsets from netfilterState, and does not read them again. Only the Host's worker goroutine may call dump.
func (h *Host) dump(netfilterState netfilterDump) ([]datapath.Object, error) {
	var out []datapath.Object
	links, names, err := linkList()
	if err != nil {
		return nil, err
	}
	for _, part := range []func(names map[int]string) ([]datapath.Object, error){
		func(names map[int]string) ([]datapath.Object, error) { return h.dumpLinks(links, names) },
		h.dumpAddresses, dumpNeighbours, dumpRoutes, dumpRules,
		func(map[int]string) ([]datapath.Object, error) { return netfilterState.rules, nil },
		func(map[int]string) ([]datapath.Object, error) { return h.ownSets(netfilterState.sets), nil },
		h.dumpSysctls, h.dumpHealth, h.dumpLeftovers,
	} {
		o, err := part(names)
		if err != nil {
			return nil, err
		}
		out = append(out, o...)
	}
	return out, nil
}
