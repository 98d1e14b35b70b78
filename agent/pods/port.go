package pods

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
)

// The external_ids of a sandbox's port, and some of their values. The agent rebuilds the sandbox from them after a
// restart.
const (
	idType      = "towtank-type"
	idContainer = "towtank-container-id"
	idIfname    = "towtank-ifname"
	idPod       = "towtank-pod"
	idNamespace = "towtank-namespace"
	idMAC       = "towtank-mac"
	idIPs       = "towtank-ips"
	idRoutes    = "towtank-routes"
	idUplink    = "towtank-uplink"
	idMTU       = "towtank-mtu"
	idNetwork   = "towtank-network"
	idNetns     = "towtank-netns"
	idAge       = "towtank-age"
	idChained   = "towtank-chained" // the next hops of a chained interface, or noHops
	typeSandbox = "sandbox"
	idDevice    = "towtank-device" // the device's name on the node
	noHops      = "none"
	idPooled    = "towtank-ippool" // "yes" if the addresses are from IPPools
	idGateways  = "towtank-gateways"
	idPodUID    = "towtank-pod-uid"
)

// sandboxOf rebuilds a sandbox from the external_ids of its port. It returns nil if they are incomplete or invalid.
func sandboxOf(port *ovsdb.Port) *state.Sandbox {
	s := &state.Sandbox{
		Attachment:   boundary.Attachment{ContainerID: port.ExternalID(idContainer), Ifname: port.ExternalID(idIfname)},
		PodNamespace: port.ExternalID(idNamespace), PodName: port.ExternalID(idPod),
		Network: port.ExternalID(idNetwork), Netns: port.ExternalID(idNetns), HostIf: port.Name(),
		Device: port.ExternalID(idDevice), PodUID: port.ExternalID(idPodUID),
		MAC: port.ExternalID(idMAC), Pooled: port.ExternalID(idPooled) != "",
	}
	if _, err := openflow.ParseMAC(s.MAC); err != nil || s.ContainerID == "" || s.Ifname == "" {
		return nil
	}
	for _, t := range strings.Fields(port.ExternalID(idIPs)) {
		ip, err := netip.ParsePrefix(t)
		if err != nil {
			return nil
		}
		s.IPs = append(s.IPs, ip)
	}
	for _, t := range strings.Fields(port.ExternalID(idRoutes)) {
		r, err := boundary.ParseRoute(t)
		if err != nil {
			return nil
		}
		s.Routes = append(s.Routes, r)
	}
	hops := port.ExternalID(idChained)
	s.Chained = hops != ""
	if hops == noHops {
		hops = ""
	}
	for _, t := range strings.Fields(cmp.Or(hops, port.ExternalID(idGateways))) {
		hop, err := netip.ParseAddr(t)
		if err != nil {
			return nil
		}
		s.NextHops = append(s.NextHops, hop)
	}
	for _, c := range port.ExternalID(idAge) {
		if c < '0' || c > '9' {
			return nil
		}
		s.Age = s.Age*10 + int64(c-'0')
	}
	s.Wire.VLAN = port.Tag()
	if s.Wire.VLAN == noVLAN {
		s.Wire.VLAN = 0
	}
	s.Wire.Uplink = port.ExternalID(idUplink)
	if t := port.ExternalID(idMTU); t != "" {
		var err error
		if s.Wire.MTU, err = strconv.Atoi(t); err != nil {
			return nil
		}
	}
	return s
}

// addPort adds the OVS port of a sandbox to the list l. The port's external_ids record the sandbox, so that sandboxOf
// can rebuild it after a restart.
func addPort(l *pipeline.List, s *state.Sandbox) {
	ids := map[string]string{
		idType: typeSandbox, idContainer: s.ContainerID, idIfname: s.Ifname, idPod: s.PodName,
		idNamespace: s.PodNamespace,
		idMAC:       s.MAC, idIPs: texts(s.IPs), idNetns: s.Netns, idAge: strconv.FormatInt(s.Age, 10),
	}
	if s.Network != "" { // Earlier versions did not record it.
		ids[idNetwork] = s.Network
	}
	if s.PodUID != "" {
		ids[idPodUID] = s.PodUID
	}
	if s.Device != "" {
		ids[idDevice] = s.Device
	}
	if s.Pooled {
		ids[idPooled] = "yes"
	}
	if len(s.Routes) > 0 {
		ids[idRoutes] = texts(s.Routes)
	}
	if s.Chained {
		ids[idChained] = cmp.Or(texts(s.NextHops), noHops)
	} else if len(s.NextHops) > 0 {
		ids[idGateways] = texts(s.NextHops)
	}
	spec := ovsdb.PortSpec{Name: s.HostIf, ExternalIDs: ids}
	if !s.First() {
		spec.Tag = cmp.Or(s.Wire.VLAN, noVLAN)
		if s.Wire.Uplink != "" {
			ids[idUplink] = s.Wire.Uplink
		}
		if s.Wire.MTU != 0 {
			ids[idMTU] = strconv.Itoa(s.Wire.MTU)
		}
	}
	port, err := ovsdb.NewPort(spec)
	pipeline.Add(l, port, err)
}

func texts[T fmt.Stringer](list []T) string {
	out := make([]string, len(list))
	for i, x := range list {
		out[i] = x.String()
	}
	return strings.Join(out, " ")
}
