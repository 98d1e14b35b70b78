package fuzz

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"towtank/scenarios/lang"
)

// cniNetwork is a custom CNI network configuration that generated CNI calls can use.
type cniNetwork struct {
	name   string
	ifname string // the Pod interface that the network is for
	conf   string // JSON, in which RANGES is replaced by the subnets of the cluster's families
	v4, v6 string // subnets, in which K is replaced by the node's number
}

// cniNetworks lists the custom CNI network configurations that scenarios may use. Their ranges for a Pod's primary
// address all lie inside the node's Pod CIDR, because other nodes cannot reach addresses outside that CIDR.
var cniNetworks = []cniNetwork{
	{"vlan", "net1", `{"name": "vlan", "vlan": 7, "mtu": 1400}`, "", ""},
	{"uplink", "net1", `{"name": "uplink", "vlan": 8, "uplink": "eth1",
  "ipam": {"type": "host-local", "ranges": [RANGES]}}`, "10.60.K.0/29", "fd00:60:K::/125"},
	{"function", "eth0", `{"name": "function", "deviceID": "0000:03:00.1"}`, "", ""},
	{"plugin", "eth0", `{"name": "plugin", "ipam": {"type": "host-local", "ranges": [RANGES]}}`,
		"10.10.K.4/30", "fd00:10:K::4/126"},
	{"chain", "eth0", `{"name": "chain", "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "ranges": [RANGES],
  "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]}}, {"type": "towtank-cni"}]}`, "10.10.K.240/29", "fd00:10:K::f0/125"},
}

// chooseNetworks decides whether the scenario's CNI calls may use custom networks in addition to the default one.
func (g *generator) chooseNetworks() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(networkStream)
	if g.chance(15) && g.cfg.Profile != realProfile {
		g.usesNetworks = true
		g.add("option nics=2 functions=2")
	}
}

// networkOption picks a random CNI network for the Pod interface ifname on the given node. For a custom network, it
// returns the "conf=" option of a CNI step, and adds the configuration file to the scenario if necessary. For the
// default network, it returns "".
func (g *generator) networkOption(node, ifname string) string {
	if !g.usesNetworks || !g.chance(70) {
		return ""
	}
	n := pick(g, cniNetworks...)
	// a small Pod CIDR does not contain the range of "chain"
	if n.ifname != ifname || (n.name == "chain" && g.opts.PodCIDRSize > 24) {
		return ""
	}
	file := n.name + "-" + node + ".json"
	if !slices.ContainsFunc(g.files, func(m lang.Manifest) bool { return m.Name == file }) {
		k := slices.Index(g.nodes, node) + 1
		var ranges []string
		if g.opts.IPv4() {
			ranges = append(ranges, hostLocalRange(n.v4, k))
		}
		if g.opts.IPv6() {
			ranges = append(ranges, hostLocalRange(n.v6, k))
		}
		g.files = append(g.files, lang.Manifest{Name: file,
			Data: []byte(strings.ReplaceAll(n.conf, "RANGES", strings.Join(ranges, ", ")) + "\n")})
	}
	return " conf=" + file
}

// hostLocalRange returns a range in the JSON syntax of the host-local IPAM plugin. The letter K in subnet is replaced
// by the node number k.
func hostLocalRange(subnet string, k int) string {
	return `[{"subnet": "` + strings.ReplaceAll(subnet, "K", strconv.Itoa(k)) + `"}]`
}

// secondaryInterface is a secondary interface of a Pod, with a known address.
type secondaryInterface struct{ pod, address string }

// secondaryAdd creates a container with a secondary interface. All such interfaces are in one subnet, so only their
// VLANs and uplinks determine which can reach each other.
func (g *generator) secondaryAdd() {
	g.counter++
	s := secondaryInterface{
		pod:     fmt.Sprintf("default/cni%d", g.counter),
		address: fmt.Sprintf("10.61.%d.%d", g.counter>>8, g.counter&0xff),
	}
	prefix := s.address + "/16"
	if !g.opts.IPv4() {
		s.address = fmt.Sprintf("fd00:61::%x", g.counter)
		prefix = s.address + "/64"
	}
	file := fmt.Sprintf("static-%d.json", g.counter)
	g.files = append(g.files, lang.Manifest{Name: file, Data: fmt.Appendf(nil,
		`{"name": "static", "vlan": %d, "uplink": %q, "ipam": {"type": "static", "addresses": [{"address": %q}]}}`+"\n",
		pick(g, 7, 8, 8, 8), pick(g, "", "eth1", "eth1"), prefix)})
	first := fmt.Sprintf("c%d %s node=%s", g.counter, s.pod, g.anyNode())
	g.containers = append(g.containers, first)
	g.add("cni add %s", first)
	g.addSecondary(first+" ifname=net1", " conf="+file)
	g.secondaries = append(g.secondaries, s)
}

// addSecondary adds a CNI ADD for the secondary interface that the arguments name. If confOption is empty, the
// interface keeps the configuration of its previous ADD, as the scenario language defines.
func (g *generator) addSecondary(arguments, confOption string) {
	if g.secondaryConfs == nil {
		g.secondaryConfs = map[string]string{}
	}
	if confOption != "" {
		g.secondaryConfs[arguments] = confOption
	}
	arguments += g.secondaryConfs[arguments]
	g.containers = append(g.containers, arguments)
	g.add("cni add %s", arguments)
}

// secondaryProbes adds probes between the four newest secondary interfaces. Older ones are likely to be deleted
// already.
func (g *generator) secondaryProbes() {
	newest := g.secondaries[max(0, len(g.secondaries)-4):]
	for i, s := range newest {
		g.add("probe %s -> %s", s.pod, newest[(i+1)%len(newest)].address)
	}
}

// cniGC sometimes adds a CNI GC call that omits one container, as if the runtime had lost it, and checks that the
// container is gone. CNI forbids other calls during a GC, so cniGC must be called while the cluster is settled, before
// the next random steps.
func (g *generator) cniGC() {
	g.reseed(networkStream)
	hasFaults := len(g.agentFaults) > 0 || g.brokenNode != "" || g.cfg.Profile == SweepProfile
	if len(g.containers) == 0 || hasFaults || !g.chance(30) {
		return
	}
	lostContainer := pick(g, g.containers...)
	w := strings.Fields(lostContainer)
	valid := []string{"-"}
	for _, c := range g.containers {
		if id := strings.Fields(c)[0]; id != w[0] && !slices.Contains(valid, id) {
			valid = append(valid, id)
		}
	}
	conf := ""
	if i := strings.Index(lostContainer, " conf="); i >= 0 {
		conf = lostContainer[i:]
	}
	g.add("cni gc %s %s%s expect ok", strings.Join(valid, ","), w[2], conf)
	if g.weights[topicAgents] > 0 && g.chance(50) { // the result of the GC must survive a restart
		g.add("agent %s restart", strings.TrimPrefix(w[2], "node="))
	}
	g.add("cni check %s expect error", lostContainer)
	g.containers = remove(g.containers, lostContainer)
}
