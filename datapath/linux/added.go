//go:build linux

package linux

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"

	"towtank/datapath/host"
)

// AddedAddresses returns the addresses that Towtank has added to the links of the calling thread's network namespace.
// stateFile is the same as Config.StateFile. It needs no Host, so an agent can call it before it has a configuration.
func AddedAddresses(stateFile string) ([]netip.Addr, error) {
	state, err := openState(stateFile)
	if err != nil {
		return nil, err
	}
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("links: %w", err)
	}
	names := map[int]string{}
	for _, link := range links {
		names[link.Attrs().Index] = link.Attrs().Name
	}
	all, err := (&Host{state: state}).addresses(names)
	var added []netip.Addr
	for _, a := range all {
		if a.Proto == host.ProtoTowtank {
			added = append(added, a.Prefix.Addr())
		}
	}
	return added, err
}
