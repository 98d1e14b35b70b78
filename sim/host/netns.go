package host

import (
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// Config is what a network namespace needs from the world.
type Config struct {
	// Name is the name of the node, Pod or external host, for traces and errors.
	Name string
	// Now returns the virtual time.
	Now func() time.Time
	// Rand decides random MACs and ports; nil stands for a generator seeded with the name.
	Rand *rand.Rand
	// Queue is the queue of packets on their way, shared by all namespaces and switches that exchange packets; nil
	// makes a new one.
	Queue *packet.Queue
	// Events, if set, receives datapath.AddressEvent, datapath.LinkEvent and datapath.GoneEvent.
	Events func(any)
	// Netns returns a namespace by its name, to make the other side of a veth there; without it there are none.
	Netns func(name string) (*Netns, bool)
	// KernelSwitch is set where the switch is in the kernel: it takes the frames of its ports for itself. One in
	// userspace reads copies.
	KernelSwitch bool
	// SwitchConnections, if set, returns how many entries of the conntrack table a switch in the kernel has.
	SwitchConnections func() int
	// Delivered, if set, gets every packet for the namespace's sockets before they do.
	Delivered func(*packet.Packet)
	// Seen, if set, gets every frame that comes in or leaves by a link, as tcpdump does. It must neither keep nor
	// change it.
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
	byIndex     []*Link // in the order in which they were made
	lo          *Link
	lastIfIndex int

	addrsByIP       map[netip.Addr][]*address // addresses of all links
	ip              [2]*ipState               // IPv4, IPv6
	neigh           neighbours
	conf            map[string]int            // sysctls without a link in their name
	linkConfByScope map[string]map[string]int // "4/all", "4/default", "6/all", "6/default"
	originalSysctls map[string]string         // the sysctls that the agent has set by Apply, with their values before that

	sets         map[string]*ipset
	recent       recentLists
	counters     map[string]bool // of nfacct
	peekRand     *rand.Rand      // see chance
	ct           conntrack
	socks        sockets
	pathMTUs     pathMTUCache
	health       map[uint16]*healthListener
	healthPaused bool     // see PauseHealth
	peek         *peekLog // set between BeginPeek and EndPeek
}

// ipState has what the kernel keeps for each address family separately.
type ipState struct {
	fam             host.Family
	tables          map[uint32]*fib
	rules           []policyRule       // by priority, then age
	routeCountBySrc map[netip.Addr]int // how many routes have an address as their preferred source
	iptables        map[string]*nfTable
}

// New returns a namespace that has nothing but lo.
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

// boot resets everything that does not survive a reboot. keep are the links that do: the hardware of the machine.
func (n *Netns) boot(keep []*Link) {
	events := n.cfg.Events // there are no events during a boot: nobody listens yet
	n.cfg.Events = nil
	defer func() { n.cfg.Events = events }()
	n.links = map[string]*Link{}
	n.byIndex = nil
	n.addrsByIP = map[netip.Addr][]*address{}
	n.neigh = newNeighbours()
	n.ct = newConntrack()
	n.sets = map[string]*ipset{}
	n.recent = recentLists{}
	n.counters = map[string]bool{}
	n.originalSysctls = map[string]string{}
	n.bootSysctls()
	for i, f := range []host.Family{host.V4, host.V6} {
		n.ip[i] = &ipState{fam: f, tables: map[uint32]*fib{}, routeCountBySrc: map[netip.Addr]int{}, rules: defaultRules(f),
			iptables: newTables()}
	}
	n.lo = &Link{ns: n, name: "lo", kind: kindLoopback, mtu: 65536, up: true}
	n.addLink(n.lo)
	for _, l := range keep {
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

// Reboot restarts the machine. The links that AddLink made stay, with their upper handlers, and are up and without
// addresses; so do the listeners, whose processes start again. All else is lost, veth pairs on both sides.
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
	})
}

// Close deletes the namespace with all its links, and the other sides of its veth pairs.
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

// SetTracer has t told of every step of every packet; nil ends that. node is the name of the namespace in the trace.
func (n *Netns) SetTracer(t packet.Tracer, node string) {
	n.tracer = t
	if node != "" {
		n.node = node
	}
}

// step records in the trace what happened to a packet. Who has to build the text checks first that there is a tracer.
func (n *Netns) step(where, text string) {
	if n.tracer != nil {
		n.tracer.Step(packet.TraceStep{Node: n.node, Where: where, Text: text})
	}
}

// record adds a step with a typed event to the trace.
func (n *Netns) record(where string, e packet.Event, drop bool) {
	if n.tracer != nil {
		n.tracer.Step(packet.StepOf(n.node, where, e, drop))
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

// famIndex returns the index of an address's family in Netns.ip.
func famIndex(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

func (n *Netns) state(f host.Family) *ipState {
	if f == host.V4 {
		return n.ip[0]
	}
	return n.ip[1]
}

// NextDeadline returns when Tick has something to do: to ask a neighbour again that has not answered. Conntrack entries
// need no Tick to expire.
func (n *Netns) NextDeadline() (time.Time, bool) { return n.neigh.nextDeadline() }

// Tick does what is due by now.
func (n *Netns) Tick() { n.q.Run(func() { n.tickNeighbours() }) }

// toolError is an error in the exact words of a Linux tool or system call.
type toolError string

// Error returns the words.
func (s toolError) Error() string { return string(s) }
