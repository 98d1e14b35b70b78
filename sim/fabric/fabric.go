package fabric

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"towtank/sim/host"
	"towtank/sim/packet"
)

// Config configures a Fabric.
type Config struct {
	// Rand decides which frames are lost; nil is a fixed seed.
	Rand *rand.Rand
	// Queue must be the queue that the attached namespaces use. If it is nil, the fabric creates one.
	Queue *packet.Queue
	// OnFrame, if set, sees every frame that a port sends, before partitions and losses apply. It shows which machine
	// sent a packet. The frame must not be kept or changed.
	OnFrame func(from string, p *packet.Packet)
	// OnUnicast, if set, sees each frame with a trace ID on its way to the port that has the frame's destination MAC
	// address. Its last argument is the reason for dropping the frame, or nil if the frame arrives.
	OnUnicast func(from, to string, p *packet.Packet, lost packet.Event)
	// SwitchDown, if set, reports whether a port's device passes no frames because the machine's switch does not run.
	SwitchDown func(port string) bool
	// MTU of the links that Attach makes, in bytes; 0 is 1500.
	MTU int
	// Owner, if set, may name the only port that gets an ARP request or neighbour solicitation for an address.
	Owner func(asked netip.Addr) (port string)
}

// Fabric is a simulated Ethernet switch that connects machines. It is not safe for concurrent use.
type Fabric struct {
	cfg    Config
	rand   *rand.Rand
	q      *packet.Queue
	tracer packet.Tracer
	ports  []*port // in the order of Attach
	byName map[string]*port
	fdb    map[fdbKey]*port
	group  map[string]int // partition group by port name; absent if in none
	loss   map[[2]string]int
	salt   uint64 // see shouldFloodInReverse
}

type port struct {
	name string
	vlan uint16 // access VLAN; 0: trunk with native VLAN 0
	ns   *host.Netns
	link string
	down bool
	// segment names the Ethernet link of the port; see SetSegment.
	segment string
}

type fdbKey struct {
	segment string
	vlan    uint16
	mac     packet.MAC
}

// New returns a fabric without ports.
func New(cfg Config) *Fabric {
	f := &Fabric{cfg: cfg, rand: cfg.Rand, q: cfg.Queue, byName: map[string]*port{}, fdb: map[fdbKey]*port{},
		group: map[string]int{}, loss: map[[2]string]int{}}
	if f.rand == nil {
		f.rand = rand.New(rand.NewPCG(3, 4))
	}
	f.salt = f.rand.Uint64()
	if f.q == nil {
		f.q = &packet.Queue{}
	}
	if f.cfg.MTU == 0 {
		f.cfg.MTU = 1500
	}
	return f
}

// SetTracer makes the fabric report dropped frames to tracer t. A nil tracer turns tracing off.
func (f *Fabric) SetTracer(t packet.Tracer) { f.tracer = t }

// Attach adds a port with the given name, and connects it to the named link of namespace ns. It creates the link if ns
// does not have it.
//
// If vlan is 0, the port is a trunk: untagged frames belong to the native network, and tagged frames pass through.
// Otherwise it is an untagged access port of that VLAN.
func (f *Fabric) Attach(name string, vlan uint16, ns *host.Netns, link string) error {
	switch {
	case f.byName[name] != nil:
		return fmt.Errorf("fabric: port %s is taken", name)
	case name == "" || strings.ContainsAny(name, " ,|*"):
		return fmt.Errorf("fabric: port %q: want a name without space, comma, bar and star", name)
	case vlan > 4094:
		return fmt.Errorf("fabric: port %s: VLAN %d: want 0 to 4094", name, vlan)
	}
	p := &port{name: name, vlan: vlan, ns: ns, link: link}
	send := func(fr *packet.Packet) { f.input(p, fr) }
	if ns.Link(link) == nil {
		ns.AddLink(link, packet.MAC{}, f.cfg.MTU, send)
	} else if err := ns.SetTransmit(link, send); err != nil {
		return fmt.Errorf("fabric: port %s: %w", name, err)
	}
	f.ports = append(f.ports, p)
	f.byName[name] = p
	return nil
}

// SetSegment moves a port to the named Ethernet link. Frames pass only between ports of the same link. A new port is on
// the link with the empty name.
func (f *Fabric) SetSegment(name, segment string) error {
	p, err := f.port(name)
	if err != nil {
		return err
	}
	f.forget(p)
	p.segment = segment
	return nil
}

// Detach unplugs a port.
func (f *Fabric) Detach(name string) error {
	p, err := f.port(name)
	if err != nil {
		return err
	}
	f.forget(p)
	f.ports = slices.DeleteFunc(f.ports, func(o *port) bool { return o == p })
	delete(f.byName, name)
	if p.ns.Link(p.link) == nil {
		return nil
	}
	return p.ns.SetTransmit(p.link, nil)
}

// Ports returns the names of the ports in the order in which they were attached.
func (f *Fabric) Ports() []string {
	out := make([]string, len(f.ports))
	for i, p := range f.ports {
		out[i] = p.name
	}
	return out
}

func (f *Fabric) port(name string) (*port, error) {
	if p := f.byName[name]; p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("fabric: no port %s (there are %s)", name, strings.Join(f.Ports(), ", "))
}

// forget removes the MAC addresses that were learned on port p.
func (f *Fabric) forget(p *port) {
	for k, o := range f.fdb { // the order does not matter
		if o == p {
			delete(f.fdb, k)
		}
	}
}

// SetDown powers the machine on a port off or on. While it is off, the port neither sends nor receives, and the fabric
// forgets its MAC addresses.
func (f *Fabric) SetDown(name string, down bool) error {
	p, err := f.port(name)
	if err != nil {
		return err
	}
	p.down = down
	if down {
		f.forget(p)
	}
	return nil
}

// Partition replaces the current partition, so that ports in different groups cannot reach each other. The name "*" in
// a group stands for all ports that are not named. A port in no group reaches all others.
func (f *Fabric) Partition(groups [][]string) error {
	next := map[string]int{}
	star := -1
	for i, g := range groups {
		for _, name := range g {
			if name == "*" {
				if star >= 0 {
					return fmt.Errorf("fabric: partition: two groups name *")
				}
				star = i
				continue
			}
			if _, err := f.port(name); err != nil {
				return fmt.Errorf("partition: %w", err)
			}
			if j, ok := next[name]; ok && j != i {
				return fmt.Errorf("fabric: partition: %s is in two groups", name)
			}
			next[name] = i
		}
	}
	if star >= 0 {
		for _, p := range f.ports {
			if _, ok := next[p.name]; !ok {
				next[p.name] = star
			}
		}
	}
	f.group = next
	return nil
}

// Heal ends the partition.
func (f *Fabric) Heal() { f.group = map[string]int{} }

// Reaches reports whether the ports a and b both exist and have power, and no partition separates them. It ignores
// packet loss and Config.SwitchDown.
func (f *Fabric) Reaches(a, b string) bool {
	p := f.byName[a]
	q := f.byName[b]
	return p != nil && q != nil && !p.down && !q.down && !f.isPartitioned(a, b)
}

func (f *Fabric) isPartitioned(a, b string) bool {
	i, ok1 := f.group[a]
	j, ok2 := f.group[b]
	return ok1 && ok2 && i != j
}

// Loss drops the given percentage of the frames between ports a and b, in both directions. 0 removes the loss.
func (f *Fabric) Loss(a, b string, percent int) error {
	if err := f.OneWayLoss(a, b, percent); err != nil {
		return err
	}
	return f.OneWayLoss(b, a, percent)
}

// OneWayLoss drops the given percentage of the frames from port a to port b. 0 removes the loss.
func (f *Fabric) OneWayLoss(a, b string, percent int) error {
	if _, err := f.port(a); err != nil {
		return err
	}
	if _, err := f.port(b); err != nil {
		return err
	}
	if percent < 0 || percent > 100 {
		return fmt.Errorf("fabric: loss between %s and %s: %d%%: want 0 to 100", a, b, percent)
	}
	if percent == 0 {
		delete(f.loss, [2]string{a, b})
	} else {
		f.loss[[2]string{a, b}] = percent
	}
	return nil
}

// Lossy reports whether Loss or OneWayLoss has set a packet loss between any two ports.
func (f *Fabric) Lossy() bool { return len(f.loss) > 0 }

// ClearLoss removes the packet loss from all links.
func (f *Fabric) ClearLoss() { clear(f.loss) }

// traceDrop adds a trace step for a frame that is dropped between two ports.
func (f *Fabric) traceDrop(from, to *port, why string) {
	if f.tracer != nil {
		f.tracer.Step(packet.TraceStep{Node: "fabric", Where: from.name + " -> " + to.name, Text: why, Drop: true})
	}
}

// switchDown reports whether port p passes no frames, because the Open vSwitch of its machine is not running.
func (f *Fabric) switchDown(p *port) bool { return f.cfg.SwitchDown != nil && f.cfg.SwitchDown(p.name) }

// dropReason returns why a frame from one port to another is dropped, or nil if it arrives. On a lossy link, it may
// draw a random number.
func (f *Fabric) dropReason(from, to *port) packet.Event {
	switch percent := f.loss[[2]string{from.name, to.name}]; {
	case to.down:
		return packet.PoweredOff{Machine: to.name}
	case f.isPartitioned(from.name, to.name):
		return packet.Partitioned{From: from.name, To: to.name}
	case f.switchDown(to):
		return packet.SwitchDown{}
	case percent > 0 && f.rand.IntN(100) < percent:
		return packet.FrameLost{From: from.name, To: to.name}
	}
	return nil
}

// traceDropEvent adds a trace step for a frame that is dropped between two ports. Event e is the reason for the drop.
func (f *Fabric) traceDropEvent(from, to *port, e packet.Event) {
	switch {
	case f.tracer == nil:
	case e == packet.SwitchDown{}:
		f.tracer.Step(packet.StepOf(to.name, "link "+to.link, e, true))
	default:
		f.tracer.Step(packet.StepOf("fabric", from.name+" -> "+to.name, e, true))
	}
}

// input handles frame p, which the machine on a port has sent. It learns the source MAC address, and forwards or floods
// the frame. It takes ownership of p.
func (f *Fabric) input(from *port, p *packet.Packet) {
	if from.down || f.byName[from.name] != from {
		f.traceDrop(from, from, "no power")
		return
	}
	if f.switchDown(from) {
		f.traceDropEvent(from, from, packet.SwitchDown{})
		return
	}
	if f.cfg.OnFrame != nil {
		f.cfg.OnFrame(from.name, p)
	}
	vlan := p.VLAN & 0xfff
	if from.vlan != 0 {
		if vlan != 0 {
			f.traceDrop(from, from, fmt.Sprintf("tagged frame on an access port of VLAN %d", from.vlan))
			return
		}
		vlan = from.vlan
	}
	if !p.EthSrc.IsMulticast() {
		f.fdb[fdbKey{from.segment, vlan, p.EthSrc}] = from
	}
	if to := f.fdb[fdbKey{from.segment, vlan, p.EthDst}]; to != nil && !p.EthDst.IsMulticast() {
		if to != from {
			f.output(from, to, vlan, p)
		}
		return
	}
	ports := f.ports
	if asked := neighbourTarget(p); asked.IsValid() && f.cfg.Owner != nil {
		if to := f.byName[f.cfg.Owner(asked)]; to != nil && to.segment == from.segment {
			ports = []*port{to}
		}
	}
	flood := slices.All(ports)
	if f.shouldFloodInReverse(p) {
		flood = slices.Backward(ports)
	}
	for _, to := range flood {
		if to != from && to.segment == from.segment && (to.vlan == 0 || to.vlan == vlan) {
			f.output(from, to, vlan, p)
		}
	}
}

// neighbourTarget returns the target address of an ARP or neighbour discovery packet. It is invalid for other packets.
func neighbourTarget(p *packet.Packet) netip.Addr {
	if p.EthType == packet.EthARP {
		return p.ARPTPA
	}
	return p.NDTarget
}

// shouldFloodInReverse reports whether packet p is flooded starting from the last port. It can be true only for ARP and
// neighbour discovery. If two machines have the target address, the first reply wins, and either machine should be able
// to win.
//
// The result comes from a hash of the seed, the sender and the target, so that a probe that is rolled back consumes no
// random numbers.
func (f *Fabric) shouldFloodInReverse(p *packet.Packet) bool {
	asked := neighbourTarget(p)
	if !asked.IsValid() {
		return false
	}
	h, a := f.salt, asked.As16()
	for _, b := range append(a[:], p.EthSrc[:]...) {
		h = (h ^ uint64(b)) * 1099511628211 // FNV-1a
	}
	return h>>32&1 == 1
}

func (f *Fabric) output(from, to *port, vlan uint16, p *packet.Packet) {
	lost := f.dropReason(from, to)
	if f.cfg.OnUnicast != nil && p.Trace != 0 {
		if l := to.ns.Link(to.link); l != nil && l.MAC() == p.EthDst {
			f.cfg.OnUnicast(from.name, to.name, p, lost)
		}
	}
	if lost != nil {
		f.traceDropEvent(from, to, lost)
		return
	}
	out := p.Clone()
	out.VLAN = 0
	if to.vlan == 0 && vlan != 0 {
		out.VLAN = vlan | 0x1000
	}
	f.q.Add(func() {
		if !to.down {
			to.ns.Receive(to.link, out)
		}
	})
}

// NativeLink is the name of a router's link on the native network.
const NativeLink = "native"

// VLANPort is the suffix of the name of a router's port on its VLAN.
const VLANPort = "-vlan"

// Network creates the router of a VLAN network, and returns the router's namespace. The router has two ports:
//   - The first port has the given name. It is on the native (untagged) network, with the addresses nativeAddrs.
//   - The second port has that name with the suffix VLANPort. It is on the VLAN, with the first host address of each of
//     the prefixes.
//
// The router forwards between the two ports. On the native network, it also does proxy ARP for the VLAN's IPv4
// addresses.
func (f *Fabric) Network(name string, prefixes []netip.Prefix, vlan uint16, nativeAddrs []netip.Prefix,
	cfg host.Config) (*host.Netns, error) {
	if vlan < 1 || vlan > 4094 {
		return nil, fmt.Errorf("network %s: VLAN %d: want 1 to 4094", name, vlan)
	}
	cfg.Name = name
	cfg.Queue = f.q
	ns := host.New(cfg)
	if err := f.Attach(name, 0, ns, NativeLink); err != nil {
		return nil, fmt.Errorf("network %s: %w", name, err)
	}
	if err := f.Attach(name+VLANPort, vlan, ns, "vlan"); err != nil {
		return nil, fmt.Errorf("network %s: %w", name, err)
	}
	for _, a := range nativeAddrs {
		if err := ns.AddAddress(NativeLink, a); err != nil {
			return nil, fmt.Errorf("network %s: %w", name, err)
		}
	}
	for _, p := range prefixes {
		first := p.Masked().Addr().Next()
		if err := ns.AddAddress("vlan", netip.PrefixFrom(first, p.Bits())); err != nil {
			return nil, fmt.Errorf("network %s: %w", name, err)
		}
	}
	for _, s := range []string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding",
		"net.ipv4.conf." + NativeLink + ".proxy_arp"} {
		if err := ns.SetSysctl(s, "1"); err != nil {
			return nil, fmt.Errorf("network %s: %w", name, err)
		}
	}
	return ns, nil
}

// LossyLink describes the packet loss between the ports A and B.
type LossyLink struct {
	A, B    string
	Percent int
}

// Losses returns the pairs of ports that lose frames, sorted by name. A pair with the same loss in both directions is
// listed once. Otherwise an entry describes the direction from A to B.
func (f *Fabric) Losses() []LossyLink {
	var out []LossyLink
	for pair, percent := range f.loss {
		if pair[0] > pair[1] && f.loss[[2]string{pair[1], pair[0]}] == percent {
			continue // it is listed in the other direction
		}
		out = append(out, LossyLink{pair[0], pair[1], percent})
	}
	slices.SortFunc(out, func(a, b LossyLink) int { return cmp.Or(cmp.Compare(a.A, b.A), cmp.Compare(a.B, b.B)) })
	return out
}
