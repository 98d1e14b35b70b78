package kubeproxy

import (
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

// IsSet reports whether kube-proxy creates an ipset with this name.
func IsSet(name string) bool { return setName.MatchString(name) }

// setEntry is a frontend in one of kube-proxy's ipsets. A node port has no address, so only its set has a family.
type setEntry struct {
	Frontend
	is6 bool
}

// addIPVS adds the virtual servers, the link and the ipsets of the IPVS mode. The sets in setsInUse stay, and so do the
// virtual servers that no set of kube-proxy lists. kube-vip or keepalived may have one at the address of a Service.
func (l *Leftovers) addIPVS(state State, setsInUse []string) {
	isListed := map[setEntry]bool{}
	for line := range strings.Lines(state.IPSets) {
		words := strings.Fields(line)
		if len(words) < 3 || !IsSet(words[1]) {
			continue
		}
		switch {
		case words[0] == "add":
			if f, ok := setFrontend(words[1], words[2]); ok {
				l.frontends[f] = true
				isListed[setEntry{f, f.Addr.Is6() || strings.HasPrefix(words[1], "KUBE-6-")}] = true
			}
		case !slices.Contains(setsInUse, words[1]):
			l.addPart("ipsets")
			l.Delete = append(l.Delete, Step{Command: []string{"ipset", "destroy", words[1]}})
		}
	}
	var servers []Frontend
	for _, server := range state.VirtualServers {
		nodePort := Frontend{Proto: server.Proto, Port: server.Port}
		if is6 := server.Addr.Is6(); isListed[setEntry{server, is6}] || isListed[setEntry{nodePort, is6}] {
			servers = append(servers, server)
		}
	}
	l.IsActive = l.IsActive || len(servers) > 0 || state.HasDevice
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

// setFrontend returns the frontend that a member of one of kube-proxy's ipsets stands for, if any.
func setFrontend(set, member string) (f Frontend, ok bool) {
	if m := frontendMember.FindStringSubmatch(member); m != nil {
		return parseFrontend(m[2], m[1], m[3])
	}
	if setName.FindStringSubmatch(set)[1] != "NODE-PORT" {
		return Frontend{}, false
	}
	// The member is a port, and the set's name ends in the protocol.
	proto := set[strings.LastIndexByte(set, '-')+1:]
	return parseFrontend(strings.ToLower(proto), "", member)
}
