//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vishvananda/netlink"

	"towtank/agent/config"
	"towtank/e2e/peer"
	"towtank/e2e/space"
	"towtank/e2e/vswitchd"
	"towtank/internal/real/link"
	"towtank/scenarios"
	"towtank/sim"
	"towtank/sim/kube"
)

// Devices of a node. Tunnels of the userspace datapath can end only at the local port of a bridge. So the node's
// addresses are there, the physical device is a port of that bridge, and the bridge has the name that the uplink has in
// scenarios. With the kernel's datapath the uplink is the device itself.
const (
	uplink   = sim.Uplink
	physical = "phy0"
	bridge   = sim.Bridge
)

// datapathType is what forwards on the nodes: ovs-vswitchd itself (netdev), or the kernel (system), as in most
// clusters. Few machines for tests have the module; the guests of internal/real/guest do.
var datapathType = sync.OnceValues(func() (string, error) {
	switch d := os.Getenv("TOWTANK_DATAPATH"); d {
	case "", "netdev":
		return "netdev", nil
	case "system":
		return d, nil
	default:
		return "", fmt.Errorf("TOWTANK_DATAPATH: found %q, allowed: netdev, system", d)
	}
})

// onKernel reports whether the kernel forwards.
func onKernel() bool {
	forwards, _ := datapathType()
	return forwards == "system"
}

// machine is one node: a namespace, an Open vSwitch, a process that serves and dials, and an agent.
type machine struct {
	c            *cluster
	name         string
	index        int // of the nodes, from 1
	podCIDRs     []netip.Prefix
	mac          string // of the uplink
	mtu          int    // of the uplink, in bytes; 0 unless a step has changed it
	dir          string
	lastFixedAdd chan struct{} // closed when the last that asked for an address is done
	adding       sync.RWMutex  // written while an ADD asks for a certain address

	restoring        atomic.Bool // see waitsForFlows
	unsettledByFault atomic.Bool // a fault explained why the agent had work left when the cluster last settled

	mu           sync.Mutex // of what follows
	v4, v6       netip.Addr
	space        *space.Space
	ovs          *vswitchd.Server
	agent        *space.Process
	api          net.Listener // of the API server, in the namespace
	up           bool
	paused       bool
	manualChange bool // see byHand
	// foreign is what is on the node that is not ours, nil if that is not known; see foreign.go.
	foreign []string
	// antreaLinks are the links that Antrea's agent left, as foreign has them. Each goes with its Pod's namespace.
	antreaLinks []string
	writeLog    writeLog
	encryption  string     // as the step of that name has set it, "" if none has
	flowLog     space.Tail // the end of the agents' standard output
}

func (m *machine) isUp() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.up
}

// transport returns the address by which the other nodes reach it, invalid if it has none of the family.
func (m *machine) transport(v6 bool) netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	if v6 {
		return m.v6
	}
	return m.v4
}

// setTransport replaces the addresses of the given families.
func (m *machine) setTransport(ips ...netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, ip := range ips {
		if ip.Is6() {
			m.v6 = ip
		} else {
			m.v4 = ip
		}
	}
}

// registration is the node as its kubelet registers it.
func (m *machine) registration() kube.NodeConfig {
	return kube.NodeConfig{Name: m.name, IPs: m.addresses(), PodCIDRs: m.podCIDRs}
}

func (m *machine) addresses() []netip.Addr {
	var out []netip.Addr
	for _, v6 := range []bool{false, true} {
		if a := m.transport(v6); a.IsValid() {
			out = append(out, a)
		}
	}
	return out
}

// describe returns what a Runner knows of the node.
func (m *machine) describe() scenarios.Machine {
	x := scenarios.Machine{Name: m.name, Addrs: m.addresses()}
	for _, cidr := range m.podCIDRs {
		x.Gateways = append(x.Gateways, config.GatewayOf(cidr))
	}
	return x
}

func (m *machine) hasAddress(ip netip.Addr) bool {
	s := m.netns()
	if s == nil {
		return false
	}
	var addrs []netlink.Addr
	_ = s.Do(func() error { // a node that is just being powered off has none
		for err := error(netlink.ErrDumpInterrupted); errors.Is(err, netlink.ErrDumpInterrupted); {
			addrs, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
		}
		return nil
	})
	return slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) }) || m.isProxyFor(ip)
}

// isProxyFor reports whether the node answers for an address that it does not have.
func (m *machine) isProxyFor(ip netip.Addr) bool {
	s := m.netns()
	var proxies []netlink.Neigh
	return s != nil && s.Do(func() (err error) {
		proxies, err = netlink.NeighProxyList(0, netlink.FAMILY_ALL)
		return err
	}) == nil && slices.ContainsFunc(proxies, func(n netlink.Neigh) bool { return n.IP.Equal(ip.AsSlice()) })
}

// netns returns the node's namespace, nil while it is off.
func (m *machine) netns() *space.Space {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.up {
		return nil
	}
	return m.space
}

// boot starts the machine: kernel, switch, and the processes that serve.
func (m *machine) boot() error {
	m.forgetForeign()
	s, err := space.New(m.c.prefix + m.name)
	if err != nil {
		return err
	}
	m.mu.Lock()
	m.space = s
	m.mu.Unlock()
	if err := m.c.wire.watchAddresses(m.name, s); err != nil {
		return err
	}
	if !onKernel() && m.c.opts.Traffic != "noEncap" {
		if err := s.Do(func() error { return m.c.routes.WatchRoutes(s.Done()) }); err != nil {
			return err
		}
	}
	forwards, err := datapathType()
	if err != nil {
		return err
	}
	mac := m.mac
	if err := m.c.fabric.Plug(m.name, s, uplinkDevice(), mac); err != nil {
		return err
	}
	if m.c.opts.NICs > 1 {
		if err := m.c.fabric.PlugSpare(m.index, s, sim.Spare, macOf(m.name+"/"+sim.Spare)); err != nil {
			return err
		}
	}
	for i := range m.c.opts.Functions {
		_, device, representor := sim.Function(i)
		if _, err := s.Run("ip", "link", "add", device, "type", "veth", "peer", "name", representor); err != nil {
			return err
		}
	}
	err = s.Do(func() error {
		if forwards == "system" {
			return m.startSwitch("add-br", bridge, "--", "set", "bridge", bridge, "fail_mode=secure",
				"protocols=OpenFlow15")
		}
		return errors.Join(
			// The kernel must not answer what Open vSwitch takes from the device.
			space.Command("table netdev uplink {\n chain ingress {\n type filter hook ingress device \""+physical+
				"\" priority 0; policy drop;\n }\n}\n", "nft", "-f", "-"),
			space.Command("", "ip", "link", "set", physical, "addrgenmode", "none", "up"),
			m.startSwitch("add-br", uplink, "--", "set", "bridge", uplink, "datapath_type=netdev",
				"fail_mode=standalone", "other_config:hwaddr="+mac, "--",
				"add-port", uplink, physical, "--",
				"add-br", bridge, "--", "set", "bridge", bridge, "datapath_type=netdev", "fail_mode=secure",
				"protocols=OpenFlow15"),
		)
	})
	if err != nil {
		return fmt.Errorf("node %s: %w", m.name, err)
	}
	if err := s.Do(func() error { return link.SetUp(uplink, onSubnet(m.addresses())...) }); err != nil {
		return fmt.Errorf("node %s: %w", m.name, err)
	}
	if err := errors.Join(m.c.routeToNetworks(s, nil), m.addForeignState(s)); err != nil {
		return err
	}
	if err := s.StartPeer(m.c.programs.peer); err != nil {
		return err
	}
	m.mu.Lock()
	m.up = true
	m.mu.Unlock()
	return errors.Join(m.setMTU(), m.listen())
}

// addForeignState leaves the dirt of others on the node, if the scenario is to have it.
func (m *machine) addForeignState(s *space.Space) error {
	if !m.c.opts.Dirty {
		return nil
	}
	for _, c := range sim.Dirt(m.index, m.podCIDRs, m.c.opts.ServiceCIDRs) {
		// A kernel without VLAN devices leaves those out.
		if _, err := s.Run("sh", "-c", c); err != nil && !strings.Contains(c, uplink+".99") {
			return err
		}
	}
	return nil
}

// startSwitch starts Open vSwitch, for the first time with the bridges that the words for ovs-vsctl make. It runs
// inside.
func (m *machine) startSwitch(bridges ...string) error {
	if m.ovs != nil {
		return m.ovs.PowerOn()
	}
	server, err := vswitchd.StartReal()
	if err != nil {
		return err
	}
	m.ovs = server
	// Without a limit it would wait for ever, and this run with it, if a signal takes Open vSwitch away meanwhile.
	err = space.Command("", append([]string{"ovs-vsctl", "--timeout=60", "--db=unix:" + server.Database()},
		bridges...)...)
	for i, word := range bridges {
		if word == "add-br" {
			err = errors.Join(err, server.KnowBridge(bridges[i+1]))
		}
	}
	return err
}

// listen has the processes of the node serve, under the node's own name.
func (m *machine) listen() error {
	var errs []error
	for _, proto := range []string{"tcp", "udp"} {
		errs = append(errs, m.space.Peer.Serve(peer.Port{Proto: proto, Port: defaultPort, Name: "node/" + m.name}))
	}
	return errors.Join(errs...)
}

// powerOff ends everything on the machine at once. The database, the files of the addresses and the namespace's
// name are there when it boots.
func (m *machine) powerOff() error {
	m.mu.Lock()
	agent := m.agent
	s := m.space
	api := m.api
	m.up = false
	m.agent = nil
	m.paused = false
	m.api = nil
	m.mu.Unlock()
	if api != nil {
		_ = api.Close()
	}
	if agent != nil {
		agent.Kill()
	}
	var err error
	if m.ovs != nil {
		err = m.ovs.PowerOff()
	}
	if s != nil {
		s.Close()
	}
	return errors.Join(err, os.RemoveAll(m.stateDir()))
}

func (m *machine) stateDir() string { return filepath.Join(m.dir, "run") }

func (m *machine) addressDir() string { return filepath.Join(m.dir, "addresses") }

// socket is where the CNI plugin calls the agent.
func (m *machine) socket() string { return filepath.Join(m.dir, "cni.sock") }

// close ends everything for good.
func (m *machine) close() {
	if m.agent != nil {
		m.agent.Kill()
	}
	if m.ovs != nil {
		m.ovs.Close()
	}
	if m.space != nil {
		m.space.Close()
	}
}

// defaultPort is what Pods and machines serve if nothing is said.
const defaultPort = 8080

// Lengths of the nodes' subnets.
const (
	transportBits4 = 16
	transportBits6 = 64
)

func transportBits(a netip.Addr) int {
	if a.Is6() {
		return transportBits6
	}
	return transportBits4
}

// onSubnet returns addresses with the length of the nodes' subnet.
func onSubnet(addrs []netip.Addr) (prefixes []netip.Prefix) {
	for _, a := range addrs {
		prefixes = append(prefixes, netip.PrefixFrom(a, transportBits(a)))
	}
	return prefixes
}

// macOf returns the address of a machine on the fabric, made from its name.
func macOf(name string) string {
	h := uint64(14695981039346656037)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	return fmt.Sprintf("02:%02x:%02x:%02x:%02x:%02x", byte(h>>8), byte(h>>16), byte(h>>24), byte(h>>32), byte(h>>40))
}
