package ovsdb

import (
	"net/netip"
	"strings"
)

// Roles of ports that every node has: values of the external id towtank-type, and of Antrea's antrea-type.
const (
	RoleGateway = "gateway"
	RoleTunnel  = "tunnel"
)

// External ids of the ports that Antrea's agent makes. Its first versions have no type.
const (
	antreaType      = "antrea-type"
	antreaContainer = "container-id"
	antreaMAC       = "attached-mac"
)

// Role returns what a port of ours or of Antrea's is for, "" if it is neither's or does not say.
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

// createdByAntrea reports whether Antrea's agent made the port for a Pod, the host or other nodes: this agent takes it over.
func (p *Port) createdByAntrea() bool {
	role := p.Role()
	ids := p.spec.ExternalIDs
	return role == RoleGateway || role == RoleTunnel || (ids[antreaContainer] != "" && ids[antreaMAC] != "")
}

// AntreaPod is a Pod's interface as Antrea's agent describes it by the external ids of its port.
type AntreaPod struct {
	Container, Ifname string
	Namespace, Name   string
	MAC               string
	IPs               []netip.Addr
}

// AntreaPod returns the interface that a port of Antrea's is for; false if it is none of a Pod, or not whole.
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
