//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"towtank/e2e/machine/fabric"
	"towtank/e2e/machine/space"
	"towtank/e2e/traffic"
	"towtank/internal/peer"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// source is a client that sends traffic: a Pod, a node, or an external host.
type source struct {
	c     *cluster
	name  string // "node/NAME", a Pod's key, or the name of an external host
	m     *machine
	x     *external
	pod   string
	space *space.Space // nil if the source is not running
	addrs []netip.Addr
}

// addr returns the source's IPv4 or IPv6 address, or an invalid address if it has none of that family.
func (s *source) addr(v6 bool) netip.Addr {
	for _, a := range s.addrs {
		if a.Is6() == v6 {
			return a
		}
	}
	return netip.Addr{}
}

func (c *cluster) nodeSource(m *machine) *source {
	return &source{c: c, name: "node/" + m.name, m: m, space: m.netns(), addrs: m.addresses()}
}

// source looks up the current namespace and addresses of a client. They change when a Pod is restarted.
func (c *cluster) source(who runner.Machine) (*source, error) {
	if m := c.machine(who.Name); m != nil {
		return c.nodeSource(m), nil
	}
	if x := c.external(who.Name); x != nil {
		return &source{c: c, name: x.name, x: x, space: x.space, addrs: x.addrs}, nil
	}
	return c.podSource(who.Name)
}

func (c *cluster) Pod(key string) (runner.Machine, error) {
	s, err := c.podSource(key)
	if err != nil {
		return runner.Machine{}, err
	}
	return runner.Machine{Name: key, Addrs: s.addrs}, nil
}

// podSource returns the traffic source for the Pod with the given key (namespace/name). The source is the Pod's
// sandbox, or the Pod's node if the Pod uses hostNetwork. If the sandbox is not running, the source has no network
// namespace. An unknown Pod is an error.
func (c *cluster) podSource(key string) (src *source, err error) {
	c.containers.do(func(k *kubelet.Kubelet[*podNetns]) {
		node, known, hostNet := k.NodeOf(key)
		s := k.SandboxOf(key)
		switch {
		case hostNet:
			src = c.nodeSource(c.machine(node))
		case s != nil:
			src = &source{c: c, name: key, m: c.machine(s.Node), pod: key}
			// The containers of a Pod start when its ADD has been answered.
			if !s.Lost() && s.Result != nil {
				src.space, src.addrs = s.Net.spaceIfReady(), s.Addresses()
			}
		case known:
			src = &source{c: c, name: key, m: c.machine(node), pod: key}
		}
	})
	if src == nil {
		return nil, fmt.Errorf("pod %s is not known", key)
	}
	return src, nil
}

// protocols maps IP protocol numbers to their names in peer.Flow.
var protocols = map[uint8]string{packet.ProtoTCP: "tcp", packet.ProtoUDP: "udp", packet.ProtoICMP: "icmp",
	packet.ProtoICMPv6: "icmp", packet.ProtoSCTP: "sctp"}

// conn is a test connection from a Pod, a node or an external host. It implements runner.Conn. A probe, which sends
// only one request, uses a conn too.
type conn struct {
	c    *cluster
	flow runner.Flow
	from *source
	to   peer.Flow

	mu   sync.Mutex
	id   uint64 // the connection's ID in the client's peer process, or 0 if it is not open
	open bool
	last sim.Result
	rst  bool
}

// newToken returns a unique token, which identifies the packets of one request.
func (c *cluster) newToken() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tokens++
	return fmt.Sprintf("%d", c.tokens)
}

// firstPort is the lowest source port that is assigned to a test connection whose step sets none, as in the simulator.
const firstPort = 40000

func (c *cluster) nextSourcePort(name string) uint16 {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.lastSourcePort[name]
	if n < firstPort || n == 65535 {
		n = firstPort - 1
	}
	n++
	c.lastSourcePort[name] = n
	return n
}

// closeMode selects what happens to a connection after its first reply.
type closeMode int

const (
	aborted  closeMode = iota // closed with an RST
	finished                  // closed with FINs, and the result reports a failed close
	keptOpen
)

// dial opens the connection that f describes, and sends one request. The mode selects whether and how the connection is
// then closed. The method Last of the returned conn gives the result of the request.
func (c *cluster) dial(f runner.Flow, mode closeMode) (*conn, error) {
	return c.dialFor(f, mode, nil)
}

// dialFor is like dial. If reply is not nil, the server responds with that reply instead of its usual one.
func (c *cluster) dialFor(f runner.Flow, mode closeMode, reply *peer.Reply) (*conn, error) {
	keep := mode == keptOpen
	from, err := c.source(f.From)
	if err != nil {
		return nil, err
	}
	k := &conn{c: c, flow: f, from: from}
	if !f.To.IsValid() {
		k.last = sim.Result{Verdict: sim.Drop, Cause: sim.CauseNoAddress, Note: "the other end has no address"}
		return k, nil
	}
	if from.space == nil {
		k.last = sim.Result{Verdict: sim.Drop, Cause: sim.CauseNotRunning, Note: from.name + " does not run"}
		return k, nil
	}
	if !from.addr(f.To.Is6()).IsValid() {
		k.last = sim.Result{Verdict: sim.Drop, Cause: sim.CauseNoAddress,
			Note: from.name + " has no address of the family of " + f.To.String()}
		return k, nil
	}
	mark := 0
	if from.x != nil {
		if mark, err = from.x.prepareRoute(f.To, c.machine(f.Next)); err != nil {
			return nil, fmt.Errorf("%w: %s: next hop for %s: %w", runner.ErrTank, from.name, f.To, err)
		}
	}
	sport := f.SPort
	if sport == 0 {
		sport = c.nextSourcePort(from.name)
	}
	k.to = peer.Flow{
		Proto: protocols[f.Proto], To: f.To, Port: f.Port, SPort: sport, Size: f.Size, DF: f.DF, HTTP: f.HTTP,
		Token: c.newToken(), Mark: mark, Finish: mode == finished, Reply: reply,
	}
	if k.to.Proto == "" {
		return nil, fmt.Errorf("protocol %s: the kernel has none", packet.ProtoName(f.Proto))
	}
	c.updateEgressSources(false)
	c.wire.recordDial(from, f, k.to.Token, keep)
	return k, k.exchange(func() (r peer.Result, err error) {
		if !keep || k.to.Proto == "icmp" {
			return from.space.Peer.Dial(k.to)
		}
		k.id, r, err = from.space.Peer.Open(k.to)
		return r, err
	}, keep)
}

// exchange calls the function send to make one request, and stores the result in k.last. It captures frames during the
// call, to learn which machines forwarded the request and the reply. keepOpen tells whether send leaves the connection
// open.
func (k *conn) exchange(send func() (peer.Result, error), keepOpen bool) error {
	stopFollowing := k.c.fabric.Follow(k.to.Token)
	var r peer.Result
	err := sendRequest(k.from.space.Proc, func() (err error) {
		r, err = send()
		return err
	})
	w := stopFollowing()
	switch {
	case errors.Is(err, errEnded):
		r = peer.Result{Verdict: peer.Drop, Note: k.from.name + " has ended"}
		err = nil
	case err != nil:
		return fmt.Errorf("%w: %s to %s: %w", runner.ErrTank, k.from.name, k.to.To, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	isHandshake := k.to.Proto == "tcp" && !k.open
	k.open = keepOpen && (k.id != 0 || k.to.Proto == "icmp")
	refused := r.Verdict == peer.Reject && k.to.Proto == "tcp"
	k.rst = k.rst || r.Reset || refused
	k.last = k.c.completeResult(k.flow, k.from, r, w)
	// The capture recognises a request by its data, and TCP sends none if the handshake fails.
	if isHandshake && !k.last.Arrived && w.Question == "" {
		k.last.Via = ""
		k.last.PathUnseen = true
	}
	return nil
}

// completeResult converts r, the result that the client process reported for connection f, to a sim.Result. It adds two
// facts that the client cannot know:
//   - the machines that forwarded the request and the reply, taken from the capture w
//   - the backend, if the reply does not name one: this is the machine or Pod that has the destination address
func (c *cluster) completeResult(f runner.Flow, from *source, r peer.Result, w fabric.Way) sim.Result {
	out := sim.Result{Verdict: sim.Verdict(r.Verdict), Note: r.Note, HTTP: r.HTTP, Via: w.Question, ReplyVia: w.Answer}
	if out.Via == "" && from.m != nil {
		out.Via = from.m.name
	}
	if r.Verdict != peer.OK && r.Verdict != peer.Unclosed {
		return out
	}
	out.Arrived = true
	out.Backend = r.Name
	out.Port = r.Port
	out.Source = r.Source
	out.To = r.To
	if r.Name == "" { // the kernel answered, or a health port
		out.Backend = c.owner(f.To)
		out.Port = f.Port
		out.To = f.To
	}
	if r.Name == endpointHost {
		out.Backend = r.To.String()
	}
	if out.ReplyVia == "" {
		out.ReplyVia = c.machineOf(out.Backend)
	}
	return out
}

// owner returns the name of the node ("node/NAME"), external host or Pod that has address a, or "" if none has it.
func (c *cluster) owner(a netip.Addr) string {
	for _, m := range c.nodes() {
		if m.hasAddress(a) {
			return "node/" + m.name
		}
	}
	for _, x := range c.externals {
		if x.addr(a.Is6()) == a {
			return x.name
		}
	}
	for _, s := range c.containers.sandboxes() {
		if slices.Contains(s.Addresses(), a) {
			return s.Pod
		}
	}
	return ""
}

// machineOf returns the name of the machine on which a backend runs: the node of a Pod, or the node or external host
// itself.
func (c *cluster) machineOf(backend string) string {
	if name, ok := strings.CutPrefix(backend, "node/"); ok {
		return name
	}
	node := backend
	c.containers.do(func(k *kubelet.Kubelet[*podNetns]) {
		if n, known, _ := k.NodeOf(backend); known {
			node = n
		}
	})
	return node
}

func (c *cluster) Probe(f runner.Flow) (sim.Result, error) {
	c.awaitNotedChanges()
	end := finished
	if c.fabric.Lossy() {
		end = aborted // a FIN may be lost by chance
	}
	k, err := c.dial(f, end)
	if err != nil {
		return sim.Result{}, err
	}
	c.recordForTrace(k)
	c.judgeProbe(f, k.last)
	return k.last, nil
}

func (c *cluster) Open(f runner.Flow) (runner.Conn, error) {
	c.awaitNotedChanges()
	k, err := c.dial(f, keptOpen)
	if err != nil {
		return nil, err
	}
	return k, nil
}

func (k *conn) Last() sim.Result {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.last
}

func (k *conn) WasReset() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.rst
}

func (k *conn) Send(size int, df bool) sim.Result {
	k.to.Size = size
	k.to.DF = df
	k.mu.Lock()
	open := k.open
	if !open {
		k.last = sim.Result{Verdict: sim.Drop, Cause: sim.CauseClosed, Note: "the connection is closed"}
	}
	last := k.last
	k.mu.Unlock()
	if !open {
		return last
	}
	k.to.Token = k.c.newToken()
	defer k.c.recordForTrace(k)
	err := k.exchange(func() (peer.Result, error) {
		if k.to.Proto == "icmp" {
			return k.from.space.Peer.Dial(k.to)
		}
		return k.from.space.Peer.Send(k.id, k.to)
	}, true)
	k.c.recordProblem(err)
	return k.Last()
}

func (k *conn) Close() {
	k.mu.Lock()
	id := k.id
	k.open = false
	k.id = 0
	k.mu.Unlock()
	if id != 0 {
		_ = k.from.space.Peer.Close(id) // a peer that is gone has closed it
	}
}

// Stream starts sending requests as described by f, at the given interval. If sameConn is set, all requests share one
// connection.
//
// Open vSwitch may lose packets while ports or routes change (see README.md). A request that is dropped at such a time
// is therefore sent once more. A lasting outage is still detected, because it also drops the second request.
func (c *cluster) Stream(_ string, f runner.Flow, every time.Duration, sameConn bool) runner.Stream {
	c.awaitNotedChanges()
	var kept *conn
	end := aborted
	if sameConn {
		end = keptOpen
	}
	send := func() sim.Result {
		if kept != nil {
			return kept.Send(f.Size, f.DF)
		}
		k, err := c.dial(f, end)
		if err != nil {
			return sim.Result{Verdict: sim.Drop, Note: err.Error()}
		}
		if sameConn {
			kept = k
		}
		return k.Last()
	}
	s := traffic.NewStream(every, sameConn, func() sim.Result {
		began := time.Now()
		r := send()
		if r.Verdict == sim.Drop &&
			(c.portsChangedSince(began) || c.routes.MayHaveDropped(began, began.Add(roundTrip))) {
			r = send()
		}
		return r
	}, func() {
		if kept != nil {
			kept.Close()
		}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.streams = append(c.streams, s)
	return s
}

// roundTrip is the longest time that a request and its reply are assumed to take on a busy machine.
const roundTrip = 50 * time.Millisecond

// changingPorts records that switch ports are being added or removed. The caller calls the returned function when the
// change has finished.
func (c *cluster) changingPorts() (done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.portChanges++
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.portChanges--
		c.portsChanged = time.Now()
	}
}

// portRemovalDelay is how long after a CNI call the switch may still be removing the port.
const portRemovalDelay = 300 * time.Millisecond

// portsChangedSince reports whether any switch may have added or removed a port between t and now.
func (c *cluster) portsChangedSince(t time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.portChanges > 0 || c.portsChanged.Add(portRemovalDelay).After(t)
}
