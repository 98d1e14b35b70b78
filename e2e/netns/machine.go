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
	"syscall"

	"github.com/vishvananda/netlink"

	"towtank/agent/config"
	"towtank/datapath/modes"
	"towtank/e2e/machine/link"
	"towtank/e2e/machine/space"
	"towtank/e2e/machine/vswitchd"
	"towtank/internal/peer"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// These are the device names on a node. The constant bridge names the OVS integration bridge. The meaning of the other
// two depends on the datapath:
//   - With the kernel datapath, uplink names the real network device, and a node has no device "phy0".
//   - With the userspace datapath, uplink names an OVS bridge that has the node's addresses. The constant physical
//     names the real device, a port of that bridge. This datapath can terminate tunnels only at a bridge's local port.
const (
	uplink   = sim.Uplink
	physical = "phy0"
	bridge   = sim.Bridge
)

// datapathType returns the OVS datapath type of all nodes, from the environment variable TOWTANK_DATAPATH. The default
// is "netdev", the userspace datapath. The other type is "system", the kernel datapath that most clusters use. It needs
// a kernel module that few test machines have; the virtual machines of e2e/guest have it.
var datapathType = sync.OnceValues(func() (string, error) {
	switch d := os.Getenv("TOWTANK_DATAPATH"); d {
	case "", modes.UserspaceDatapath:
		return modes.UserspaceDatapath, nil
	case modes.KernelDatapath:
		return d, nil
	default:
		return "", fmt.Errorf("TOWTANK_DATAPATH: found %q, allowed: netdev, system", d)
	}
})

// onKernel reports whether the nodes use the kernel datapath.
func onKernel() bool {
	forwards, _ := datapathType()
	return forwards == modes.KernelDatapath
}

// machine is one node. It consists of a network namespace, an Open vSwitch, an agent, and a towtank-peer process, which
// opens and serves test connections.
type machine struct {
	c            *cluster
	name         string
	index        int // order of creation, starting at 1
	podCIDRs     []netip.Prefix
	mac          string // of the uplink
	mtu          int    // of the uplink, in bytes; 0 unless a step has changed it
	dir          string
	lastFixedAdd chan struct{} // closed when the latest ADD with a fixed address has finished
	adding       sync.RWMutex  // held exclusively by an ADD with a fixed address, and shared by other ADDs

	writeLog         writeLog
	hasLeft          atomic.Bool // the agent has left the gossip since the cluster last settled
	restoring        atomic.Bool // see waitsForFlows
	unsettledByFault atomic.Bool // a fault explained why the agent had work left when the cluster last settled

	mu           sync.Mutex // guards the fields below
	v4, v6       netip.Addr
	space        *space.Space
	ovs          *vswitchd.Server
	agent        *space.Process
	api          net.Listener // the API server's listener in the node's namespace
	up           bool
	paused       bool
	manualChange bool // see swapManualChange
	// foreign is the baseline of the node's foreign objects, or nil if none is recorded. See foreign.go.
	foreign []string
	// antreaLinks are the links that simulateAntrea left, in the format of foreign. Each disappears with its Pod's
	// namespace.
	antreaLinks []string
	encryption  string          // the mode set by an encryption step, or "" for the scenario's option
	settingsOff map[string]bool // the options that a setting step has turned off
	flowLog     space.Tail      // the end of the agents' standard output
}

func (m *machine) isUp() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.up
}

// transport returns the node's primary IPv4 or IPv6 address, or an invalid address if the node has none of that family.
func (m *machine) transport(v6 bool) netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	if v6 {
		return m.v6
	}
	return m.v4
}

// setTransport records each given address as the node's primary address for that IP family. It does not configure the
// address on the uplink.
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

// registration returns the name, addresses and Pod CIDRs with which the kubelet registers the Node.
func (m *machine) registration() kube.NodeConfig {
	return kube.NodeConfig{Name: m.name, IPs: m.internalIPs(), PodCIDRs: m.podCIDRs}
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

// describe returns the node's name, addresses and gateway addresses for the scenario runner.
func (m *machine) describe() runner.Machine {
	x := runner.Machine{Name: m.name, Addrs: m.addresses()}
	for _, cidr := range m.podCIDRs {
		x.Gateways = append(x.Gateways, config.GatewayOf(cidr))
	}
	return x
}

func (m *machine) hasAddress(ip netip.Addr) bool {
	var addrs []netlink.Addr
	_ = m.inNetns(func() error { // a node that is off has none
		addrs = listAddresses()
		return nil
	})
	return slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.Equal(ip.AsSlice()) }) || m.isProxyFor(ip)
}

// listAddresses returns the IP addresses in the calling thread's namespace.
func listAddresses() []netlink.Addr {
	for {
		addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return addrs
		}
	}
}

// isProxyFor reports whether the node has a proxy neighbour entry for address ip. With such an entry, the node answers
// ARP or NDP requests for the address.
func (m *machine) isProxyFor(ip netip.Addr) bool {
	s := m.netns()
	var proxies []netlink.Neigh
	return s != nil && s.Do(func() (err error) {
		proxies, err = netlink.NeighProxyList(0, netlink.FAMILY_ALL)
		return err
	}) == nil && slices.ContainsFunc(proxies, func(n netlink.Neigh) bool { return n.IP.Equal(ip.AsSlice()) })
}

// netns returns the node's network namespace, or nil while the node is off.
func (m *machine) netns() *space.Space {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.up {
		return nil
	}
	return m.space
}

// inNetns runs f in the node's network namespace. It fails if the node is off.
func (m *machine) inNetns(f func() error) error {
	s := m.netns()
	if s == nil {
		return fmt.Errorf("node %s is off", m.name)
	}
	return s.Do(f)
}

// boot creates the node's network namespace, and connects it to the Ethernet segment that the nodes share. It then
// starts Open vSwitch and the node's own test servers. It does not start the agent.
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
	if !onKernel() && m.c.opts.TrafficMode != config.NoEncap {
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
	if err := errors.Join(m.plugManagement(s), m.c.routePods()); err != nil {
		return err
	}
	if m.c.opts.NICs > 1 {
		if err := m.plugSecondCard(s); err != nil {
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
		if forwards == modes.KernelDatapath {
			return m.startSwitch("add-br", bridge, "--", "set", "bridge", bridge, "fail_mode=secure",
				"protocols=OpenFlow15")
		}
		return errors.Join(
			// Drop frames on ingress, so that the kernel does not also answer frames that Open vSwitch reads from the
			// device.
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
	if err := m.configureCard(s, m.c.separateNetworks()...); err != nil {
		return err
	}
	if err := errors.Join(m.routeTo(s, m.c.networks...), m.addForeignState(s)); err != nil {
		return err
	}
	if err := s.StartPeer(m.c.programs.peer); err != nil {
		return err
	}
	m.addSwitchToJitter()
	m.mu.Lock()
	m.up = true
	m.mu.Unlock()
	return errors.Join(m.setMTU(), listenOnNode(s, m.name))
}

// addForeignState creates network objects in the node's namespace s that other software might have left there. It does
// nothing unless the scenario option "dirty" is set.
func (m *machine) addForeignState(s *space.Space) error {
	if !m.c.opts.Dirty {
		return nil
	}
	for _, c := range sim.Dirt(m.index, m.podCIDRs, m.c.opts.ServiceCIDRs) {
		// Ignore failures of the commands for the VLAN device, which some kernels do not support.
		if _, err := s.Run("sh", "-c", c); err != nil && !strings.Contains(c, uplink+".99") {
			return err
		}
	}
	return nil
}

// startSwitch starts Open vSwitch. On the node's first boot, it also creates the bridges, by running ovs-vsctl with the
// given arguments. It must run on the thread of the node's namespace.
func (m *machine) startSwitch(bridges ...string) error {
	if m.ovs != nil {
		return m.ovs.PowerOn()
	}
	server, err := vswitchd.StartReal()
	if err != nil {
		return err
	}
	m.ovs = server
	// Without a timeout, ovs-vsctl and this run would hang if a signal stopped Open vSwitch in the meantime.
	err = space.Command("", append([]string{"ovs-vsctl", "--timeout=60", "--db=unix:" + server.Database()},
		bridges...)...)
	for i, word := range bridges {
		if word == "add-br" {
			err = errors.Join(err, server.KnowBridge(bridges[i+1]))
		}
	}
	return err
}

// processName returns the name of one of the node's programs in the logs, such as "n1-agent".
func (m *machine) processName(program string) string { return m.name + "-" + program }

// addSwitchToJitter must be called after each start of Open vSwitch.
func (m *machine) addSwitchToJitter() {
	m.c.jitter.addProcess(m.processName("ovs-vswitchd"), m.ovs.PID())
	m.c.jitter.addProcess(m.processName("ovsdb-server"), m.ovs.DatabasePID())
}

// listenOnNode starts the named node's own TCP and UDP servers on defaultPort, in its namespace s. They reply with the
// name "node/NAME".
func listenOnNode(s *space.Space, node string) error {
	for _, proto := range []string{"tcp", "udp"} {
		port := peer.Port{Proto: proto, Port: defaultPort, Name: "node/" + node}
		if err := sendRequest(s.Proc, func() error { return s.Peer.Serve(port) }); err != nil {
			return err
		}
	}
	return nil
}

// powerOff kills the node's processes, and deletes its namespace and the agent's state directory. The OVS database and
// the IPAM files are kept for the next boot.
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
	m.c.end(m.processName("agent"), agent, syscall.SIGKILL)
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

// socket returns the path of the Unix socket on which the agent serves the CNI plugin.
func (m *machine) socket() string { return filepath.Join(m.dir, "cni.sock") }

// close kills the node's processes, and permanently removes its Open vSwitch and its namespace.
func (m *machine) close() {
	m.c.end(m.processName("agent"), m.agentProcess(), syscall.SIGKILL)
	if m.ovs != nil {
		m.ovs.Close()
	}
	if m.space != nil {
		m.space.Close()
	}
}

// defaultPort is the port that Pods and machines serve unless the scenario lists others.
const defaultPort = 8080

// These are the prefix lengths of the nodes' subnets.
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

// onSubnet returns addrs as prefixes with the prefix length of the nodes' subnet.
func onSubnet(addrs []netip.Addr) (prefixes []netip.Prefix) {
	for _, a := range addrs {
		prefixes = append(prefixes, netip.PrefixFrom(a, transportBits(a)))
	}
	return prefixes
}

// macOf derives a locally administered MAC address from a hash of name.
func macOf(name string) string {
	h := uint64(14695981039346656037)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	return fmt.Sprintf("02:%02x:%02x:%02x:%02x:%02x", byte(h>>8), byte(h>>16), byte(h>>24), byte(h>>32), byte(h>>40))
}
