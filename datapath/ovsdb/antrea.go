package ovsdb

import (
	"net/netip"
	"strings"
)

// The roles of a node's gateway port and tunnel port. A port's role is stored in its external id towtank-type, or in
// Antrea's external id antrea-type.
const (
	RoleGateway = "gateway"
	RoleTunnel  = "tunnel"
)

// External ids of the ports that Antrea's agent creates. Early versions of Antrea do not set antrea-type.
const (
	antreaType      = "antrea-type"
	antreaContainer = "container-id"
	antreaMAC       = "attached-mac"
)

// Role returns the port's role, such as RoleGateway, or "" if it has none. The role comes from the external id
// towtank-type or antrea-type. If neither is set, Role recognises Antrea's default names for the gateway and tunnel
// ports.
func (p *Port) Role() string {
	switch ids := p.spec.ExternalIDs; {
	case ids[OurExternalID+"type"] != "":
		return ids[OurExternalID+"type"]
	case ids[antreaType] != "":
		return ids[antreaType]
	case p.spec.Name == "antrea-gw0":
		return RoleGateway
	case p.spec.Name == "antrea-tun0":
		return RoleTunnel
	}
	return ""
}

// createdByAntrea reports whether the port looks like a gateway, tunnel or Pod port of Antrea's agent. Towtank takes
// such ports over. The result is also true for Towtank's own gateway and tunnel ports.
func (p *Port) createdByAntrea() bool {
	role := p.Role()
	ids := p.spec.ExternalIDs
	isPodPort := ids[antreaContainer] != "" && ids[antreaMAC] != ""
	return role == RoleGateway || role == RoleTunnel || isPodPort
}

// AntreaPod describes a Pod's interface, as Antrea's agent records it in the external ids of the port.
type AntreaPod struct {
	Container, Ifname string
	Namespace, Name   string
	MAC               string
	IPs               []netip.Addr
}

// AntreaPod returns the Pod interface that Antrea recorded in the port's external ids. It returns false if the port is
// not a Pod's port, or the ids are incomplete.
func (p *Port) AntreaPod() (AntreaPod, bool) {
	ids := p.spec.ExternalIDs
	a := AntreaPod{Container: ids[antreaContainer], Ifname: ids["if-dev"], Namespace: ids["pod-namespace"],
		Name: ids["pod-name"], MAC: ids[antreaMAC]}
	if a.Ifname == "" {
		a.Ifname = "eth0"
	}
	for text := range strings.SplitSeq(ids["ip-address"], ",") {
		ip, err := netip.ParseAddr(text)
		if err != nil {
			return a, false
		}
		a.IPs = append(a.IPs, ip)
	}
	return a, a.Container != "" && a.MAC != "" && a.Name != ""
}
