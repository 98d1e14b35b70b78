package host

import (
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/host"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// Config configures a Netns and connects it to the rest of the simulation.
type Config struct {
	// Name is the name of the node, Pod or external host, for traces and errors.
	Name string
	// Now returns the virtual time.
	Now func() time.Time
	// Rand is the source of random MAC addresses and ports. If it is nil, a generator is seeded from Name.
	Rand *rand.Rand
	// Queue holds the packets in flight. All namespaces and switches that exchange packets must share one queue. If it
	// is nil, the namespace creates its own.
	Queue *packet.Queue
	// Events, if set, receives datapath.AddressEvent, datapath.LinkEvent, datapath.GoneEvent,
	// datapath.NetworksEvent, datapath.WireGuardEvent and ctscan.RoutesEvent.
	Events func(any)
	// Netns looks up another namespace by name, so that a veth peer can be placed there. If it is nil, no other
	// namespace can be found.
	Netns func(name string) (*Netns, bool)
	// KernelSwitch is set if the switch uses the kernel datapath. That datapath consumes the frames that arrive on its
	// ports, whereas the userspace datapath only reads copies.
	KernelSwitch bool
	// SwitchConnections, if set, returns the number of conntrack entries that a switch with the kernel datapath uses.
	// They count towards nf_conntrack_max.
	SwitchConnections func() int
	// Delivered, if set, is called with each locally delivered packet before the packet reaches a socket. It is not
	// called for the packets on the UDP port of a WireGuard link.
	Delivered func(*packet.Packet)
	// Seen, if set, is called with each frame that a link receives or sends, like tcpdump. The frames of a VLAN link
	// are seen only on its parent. Seen must not keep or modify the packet.
	Seen func(link string, in bool, p *packet.Packet)
}

// Netns is one network namespace. It is not safe for concurrent use.
type Netns struct {
	cfg    Config
	rand   *rand.Rand
	q      *packet.Queue
	tracer packet.Tracer
	node   string // name in traces

	links       map[string]*Link
	byIndex     []*Link // in order of creation
	lo          *Link
	lastIfIndex int

	addrsByIP       map[netip.Addr][]*address // the addresses of all links
	ip              [2]*ipState               // IPv4, IPv6
	networks        datapath.NetworksEvent    // the last one that was sent
	neigh           neighbours
	conf            map[string]int            // sysctls without a link in their name
	linkConfByScope map[string]map[string]int // per-link sysctls of "4/all", "4/default", "6/all", "6/default"
	originalSysctls map[string]string         // the previous value of each sysctl that Apply has set, by name

	sets         map[string]*ipset
	recent       recentLists
	counters     map[string]bool // the names of the nfacct counters
	peekRand     *rand.Rand      // see packetRand
	ct           conntrack
	socks        sockets
	pathMTUs     pathMTUCache
	health       map[uint16]*healthListener
	healthPaused bool     // see PauseHealth
	peek         *peekLog // set between BeginPeek and EndPeek
	typed        typedChanges

	// OnDrop, if set, is called when a rule, a route, a sysctl or a link drops a packet. It is also called before a
	// frame is sent to the MAC address of a typed neighbour entry, which may be wrong.
	OnDrop func(*packet.Packet, journey.Drop)
	// OnDiversion, if set, is called when a typed rule changes a packet's destination, or hides it from conntrack.
	OnDiversion func(*packet.Packet, journey.Drop)
}

// ipState holds the routing and iptables state of one address family.
type ipState struct {
	fam             host.Family
	tables          map[uint32]*fib
	rules           []policyRule       // by priority, then age
	routeCountBySrc map[netip.Addr]int // the number of routes with each preferred source address
	iptables        map[string]*nfTable
	changedRoutes   ctscan.Scope // see emitRouteChanges
}

// New returns a namespace whose only link is lo.
func New(cfg Config) *Netns {
	n := &Netns{cfg: cfg, rand: cfg.Rand, q: cfg.Queue, node: cfg.Name}
	if n.rand == nil {
		h := fnv.New64a()
		h.Write([]byte(cfg.Name))
		n.rand = rand.New(rand.NewPCG(h.Sum64(), 0))
	}
	if n.q == nil {
		n.q = &packet.Queue{}
	}
	if n.cfg.Now == nil {
		n.cfg.Now = func() time.Time { return time.Time{} }
	}
	n.socks = newSockets()
	n.pathMTUs = pathMTUCache{}
	n.health = map[uint16]*healthListener{}
	n.boot(nil)
	return n
}

// boot resets the kernel state to that of a freshly booted machine. It then adds the given hardware links again, up and
// without addresses.
func (n *Netns) boot(hardwareLinks []*Link) {
	events := n.cfg.Events // nothing subscribes to events during a boot
	n.cfg.Events = nil
	defer func() { n.cfg.Events = events }()
	n.links = map[string]*Link{}
	n.byIndex = nil
	n.addrsByIP = map[netip.Addr][]*address{}
	n.neigh = newNeighbours()
	n.ct = newConntrack()
	n.sets = map[string]*ipset{}
	n.recent = recentLists{}
	n.typed = typedChanges{}
	n.counters = map[string]bool{}
	n.originalSysctls = map[string]string{}
	n.bootSysctls()
	for i, f := range []host.Family{host.V4, host.V6} {
		n.ip[i] = &ipState{
			fam:             f,
			tables:          map[uint32]*fib{},
			routeCountBySrc: map[netip.Addr]int{},
			rules:           defaultRules(f),
			iptables:        newTables(),
		}
	}
	n.lo = &Link{ns: n, name: "lo", kind: kindLoopback, mtu: 65536, up: true}
	n.addLink(n.lo)
	for _, l := range hardwareLinks {
		*l = Link{ns: n, name: l.name, kind: l.kind, mac: l.mac, macSet: l.macSet, mtu: l.mtu, up: true,
			transmit: l.transmit,
			upper:    l.upper, KeepMark: l.KeepMark, peer: l.peer, home: l.home, homeName: l.homeName}
		n.addLink(l)
	}
	mustAdd := func(p string) {
		pre := netip.MustParsePrefix(p)
		if err := n.addAddress(&address{Address: host.Address{Prefix: pre, Link: "lo", Proto: protoKernel},
			link: n.lo}); err != nil {
			panic(err) // the input is constant: it cannot fail
		}
	}
	mustAdd("127.0.0.1/8")
	mustAdd("::1/128")
}

// Reboot simulates a restart of the machine. Hardware links, which AddLink and AddFunction create, come back up without
// addresses and keep their SetUpper handlers. Listeners survive as if their processes had restarted, except for the
// health check ports. All other state is lost, including both ends of each veth pair.
func (n *Netns) Reboot() {
	n.q.Run(func() {
		var keep []*Link
		for _, name := range slices.Sorted(maps.Keys(n.links)) {
			l := n.links[name]
			if l.kind == kindHardware {
				keep = append(keep, l)
			} else if l != n.lo {
				n.deleteLink(l)
			}
		}
		for _, a := range n.sortedAddresses() {
			n.emitEvent(datapath.AddressEvent{Addr: a.Prefix.Addr(), Link: a.Link})
		}
		n.socks.reboot()
		n.pathMTUs = pathMTUCache{}
		n.CloseHealth()
		n.boot(keep)
		n.emitNetworks()
	})
}

// Close deletes the namespace's links other than lo, including the peers of its veths, and closes its sockets. SR-IOV
// virtual functions are not deleted, but return to the namespace that they came from.
func (n *Netns) Close() {
	n.q.Run(func() {
		for _, name := range slices.Sorted(maps.Keys(n.links)) {
			if l := n.links[name]; l != nil && l.home != nil {
				l.returnToHomeNetns()
			} else if l != nil && l != n.lo {
				n.deleteLink(l)
			}
		}
		n.socks = newSockets()
		n.pathMTUs = pathMTUCache{}
	})
}

// Name returns the name of the namespace.
func (n *Netns) Name() string { return n.cfg.Name }

// SetTracer makes the namespace report each step of each packet to the tracer t. A nil tracer turns tracing off. If the
// string node is not empty, it becomes the namespace's name in the trace.
func (n *Netns) SetTracer(t packet.Tracer, node string) {
	n.tracer = t
	if node != "" {
		n.node = node
	}
}

// step adds a step to the packet trace, if tracing is on. component names the part of the kernel, such as "route", and
// text describes what happened to the packet. Callers should check n.tracer first if the text is costly to build.
func (n *Netns) step(component, text string) {
	if n.tracer != nil {
		n.tracer.Step(packet.TraceStep{Node: n.node, Where: component, Text: text})
	}
}

// record adds a step for the event e to the packet trace, if tracing is on. component names the part of the kernel,
// such as "route". Set the flag drop if the packet was dropped in this step.
func (n *Netns) record(component string, e packet.Event, drop bool) {
	if n.tracer != nil {
		n.tracer.Step(packet.StepOf(n.node, component, e, drop))
	}
}

// drop records in the trace why a packet was dropped.
func (n *Netns) drop(where, text string) {
	if n.tracer != nil {
		n.tracer.Step(packet.TraceStep{Node: n.node, Where: where, Text: text, Drop: true})
	}
}

func (n *Netns) emitEvent(e any) {
	if n.cfg.Events != nil {
		n.cfg.Events(e)
	}
}

func (n *Netns) now() time.Time { return n.cfg.Now() }

// The indexes of the address families in per-family arrays.
const (
	ipv4 = 0
	ipv6 = 1
)

// famIndex returns the constant ipv4 or ipv6, according to the family of the given address. The result is an index into
// per-family arrays such as Netns.ip.
func famIndex(a netip.Addr) int {
	if a.Is4() {
		return ipv4
	}
	return ipv6
}

func (n *Netns) state(f host.Family) *ipState {
	if f == host.V4 {
		return n.ip[ipv4]
	}
	return n.ip[ipv6]
}

// NextDeadline returns the time at which Tick should next be called to probe a neighbour, or false if no probe is
// scheduled. Conntrack entries expire without Tick.
func (n *Netns) NextDeadline() (time.Time, bool) { return n.neigh.nextDeadline() }

// Tick runs the neighbour timers that have expired.
func (n *Netns) Tick() { n.q.Run(func() { n.tickNeighbours() }) }

// toolError is an error whose text imitates the message of a Linux tool or system call.
type toolError string

// Error returns the message.
func (s toolError) Error() string { return string(s) }
