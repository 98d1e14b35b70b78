//go:build linux

package linux

import (
	"fmt"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/networks"
)

// changesNetworks reports whether the netlink message m adds or deletes a route that a datapath.NetworksEvent may have.
func changesNetworks(m syscall.NetlinkMessage) bool {
	const prefixLength, protocol = 1, 5 // in struct rtmsg
	isRoute := m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE
	if !isRoute || len(m.Data) < rtnlHeaderLen || m.Data[protocol] == host.ProtoTowtank {
		return false
	}
	return m.Data[prefixLength] == 0 || networks.IsStatic(m.Data[protocol])
}

// networksChanged makes the Host's worker goroutine read the subnets and routes again. It does nothing if such
// a read is already queued. A failed read is retried every second.
func (h *Host) networksChanged() {
	if h.networksDirty.Swap(true) {
		return
	}
	h.enqueue(func() {
		h.networksDirty.Store(false)
		if retryInterruptedDump(h.postNetworks) != nil {
			time.AfterFunc(time.Second, h.networksChanged)
		}
	})
}

// postNetworks passes the node's subnets and routes to Config.Networks, if they have changed. It must run on
// the worker goroutine.
func (h *Host) postNetworks() error {
	if h.cfg.Networks == nil {
		return nil
	}
	e, err := h.readNetworks()
	if err == nil && !e.Equal(h.networks) {
		h.networks = e
		h.cfg.Post(func() { h.cfg.Networks(e) })
	}
	return err
}

func (h *Host) readNetworks() (datapath.NetworksEvent, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return datapath.NetworksEvent{}, fmt.Errorf("list links: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
	}
	addresses, err := h.addresses(names)
	if err != nil {
		return datapath.NetworksEvent{}, err
	}
	all, err := allRoutes(names)
	return networks.Of(addresses, all), err
}
