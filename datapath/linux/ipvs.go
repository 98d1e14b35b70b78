//go:build linux

package linux

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath/kubeproxy"
)

// The generic netlink interface of IPVS, from linux/ip_vs.h. The kernel calls a virtual server a service.
const (
	ipvsFamilyName = "IPVS"
	ipvsVersion    = 1

	ipvsDeleteService = 3
	ipvsGetService    = 4

	ipvsService = 1 // the attribute that contains the following ones

	ipvsServiceFamily   = 1
	ipvsServiceProtocol = 2
	ipvsServiceAddress  = 3
	ipvsServicePort     = 4
)

func ipvsRequest(family *netlink.GenlFamily, command uint8, flags int) *nl.NetlinkRequest {
	request := nl.NewNetlinkRequest(int(family.ID), flags)
	request.AddRawData([]byte{command, ipvsVersion, 0, 0})
	return request
}

// virtualServers lists the virtual servers of IPVS, except those that match a packet mark instead of an address.
func virtualServers() (servers []kubeproxy.Frontend, err error) {
	// Check /proc first, because a request would load the kernel module.
	if _, err := os.Stat("/proc/thread-self/net/ip_vs"); errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	family, err := netlink.GenlFamilyGet(ipvsFamilyName)
	if err != nil {
		return nil, fmt.Errorf("IPVS: %w", err)
	}
	messages, err := ipvsRequest(family, ipvsGetService, unix.NLM_F_DUMP).Execute(unix.NETLINK_GENERIC, 0)
	if err != nil {
		return nil, fmt.Errorf("list the virtual servers of IPVS: %w", err)
	}
	for _, message := range messages {
		service := attribute(message[nl.SizeofGenlmsg:], ipvsService)
		address := attribute(service, ipvsServiceAddress)
		if len(address) == 0 {
			continue
		}
		// The kernel pads an IPv4 address to 16 bytes.
		if binary.NativeEndian.Uint16(attribute(service, ipvsServiceFamily)) == unix.AF_INET {
			address = address[:4]
		}
		addr, _ := netip.AddrFromSlice(address)
		servers = append(servers, kubeproxy.Frontend{
			Proto: uint8(binary.NativeEndian.Uint16(attribute(service, ipvsServiceProtocol))),
			Addr:  addr,
			Port:  uint16(bigEndianValue(attribute(service, ipvsServicePort))),
		})
	}
	return servers, nil
}

// deleteVirtualServers deletes virtual servers of IPVS. A missing server is not an error.
func deleteVirtualServers(servers []kubeproxy.Frontend) error {
	ipvs, err := netlink.GenlFamilyGet(ipvsFamilyName)
	if err != nil {
		return fmt.Errorf("IPVS: %w", err)
	}
	for _, server := range servers {
		var address [16]byte
		copy(address[:], server.Addr.AsSlice())
		service := nl.NewRtAttr(ipvsService|unix.NLA_F_NESTED, nil)
		service.AddRtAttr(ipvsServiceFamily, nl.Uint16Attr(uint16(family(server.Addr))))
		service.AddRtAttr(ipvsServiceProtocol, nl.Uint16Attr(uint16(server.Proto)))
		service.AddRtAttr(ipvsServiceAddress, address[:])
		service.AddRtAttr(ipvsServicePort, binary.BigEndian.AppendUint16(nil, server.Port))
		request := ipvsRequest(ipvs, ipvsDeleteService, unix.NLM_F_ACK)
		request.AddRawData(service.Serialize())
		if _, err := request.Execute(unix.NETLINK_GENERIC, 0); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("%s: %w", netip.AddrPortFrom(server.Addr, server.Port), err)
		}
	}
	return nil
}
