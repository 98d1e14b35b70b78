package kubeproxy

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// Device is the link on which kube-proxy's IPVS mode puts the addresses of Services.
const Device = "kube-ipvs0"

var (
	// setName matches the ipsets of the IPVS mode. Its group is the purpose of the set.
	setName = regexp.MustCompile(
		`^KUBE-(?:6-)?(LOOP-BACK|CLUSTER-IP|EXTERNAL-IP|LOAD-BALANCER|NODE-PORT|HEALTH-CHECK-NODE-PORT|IPVS-IPS)`)
	// frontendMember matches a member of the form ADDRESS,PROTOCOL:PORT.
	frontendMember = regexp.MustCompile(`^([^,]+),(\w+):(\d+)$`)
)

// addIPVS adds the virtual servers, the link and the ipsets of the IPVS mode. The sets in setsInUse stay, and so do the
// virtual servers of other programs, such as keepalived.
func (l *Leftovers) addIPVS(state State, setsInUse []string) {
	for line := range strings.Lines(state.IPSets) {
		words := strings.Fields(line)
		if len(words) < 3 || !setName.MatchString(words[1]) {
			continue
		}
		switch {
		case words[0] == "add":
			l.addSetFrontend(words[1], words[2])
		case !slices.Contains(setsInUse, words[1]):
			l.addPart("ipsets")
			l.Delete = append(l.Delete, Step{Command: []string{"ipset", "destroy", words[1]}})
		}
	}
	isOnDevice := map[netip.Addr]bool{}
	for _, addr := range state.DeviceAddrs {
		isOnDevice[addr] = true
	}
	var servers []Frontend
	for _, server := range state.VirtualServers {
		if isOnDevice[server.Addr] || l.covers(server) {
			servers = append(servers, server)
			l.frontends[server] = true
		}
	}
	if len(servers) > 0 {
		l.addPart("IPVS virtual servers")
		l.Disable = append(l.Disable, Step{VirtualServers: servers})
	}
	if state.HasDevice {
		// The link goes before the flush, because the node treats the flows to its addresses as local.
		l.addPart("the link " + Device)
		l.Disable = append(l.Disable, Step{Command: []string{"ip", "link", "del", Device}})
	}
}

// addSetFrontend records the frontend that a member of one of kube-proxy's ipsets stands for.
func (l *Leftovers) addSetFrontend(set, member string) {
	if m := frontendMember.FindStringSubmatch(member); m != nil {
		l.addFrontend(m[2], m[1], m[3])
	} else if setName.FindStringSubmatch(set)[1] == "NODE-PORT" {
		// The member is a port, and the set's name ends in the protocol.
		proto := set[strings.LastIndexByte(set, '-')+1:]
		l.addFrontend(strings.ToLower(proto), "", member)
	}
}
