package shell

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// MembersConfig configures how a node gossips with the other agents and detects their failures.
type MembersConfig struct {
	Node string
	Bind netip.AddrPort // transport address and gossip port
	// Key encrypts the gossip, and has 16, 24 or 32 bytes. Keys is a directory with one key in each file; the first by
	// name encrypts if Key is nil. If neither is set, the gossip is clear text. ReadKeys is how often the directory is
	// read (default 10 s).
	Key      []byte
	Keys     string
	ReadKeys time.Duration
	// Timeout is how long a node stays alive while its agent is down but the node answers pings (default 15 s). A node
	// that stops answering pings too is declared dead within a second.
	Timeout time.Duration
	// Grace is how long a node keeps its addresses from pools while its agent is silent but its switch still
	// forwards. It has no effect unless it is longer than Timeout.
	Grace time.Duration
	// Ping reports whether a node answers pings; the default is the function Ping. Transport carries the gossip; the
	// default is TCP and UDP sockets at Bind.
	Ping      func(netip.Addr) bool
	Transport memberlist.Transport
	// PingThroughSwitch is like Ping, but reaches the named node through a tunnel and that node's switch. isSent is
	// false if there is no such way. If PingThroughSwitch is nil, Grace has no effect.
	PingThroughSwitch func(node string) (replied, isSent bool)
	// Witness tests whether this node can reach machines other than nodes, such as its router or the API server. It may
	// block briefly. If it is nil, the node has no witnesses.
	Witness func() Witnesses
	// Rejoin is how often the agent tries to join the peers that are not members (default one minute).
	Rejoin time.Duration
	// Readiness is the readiness that the node advertises until SetReadiness is called.
	Readiness boundary.Readiness
}

// Witnesses is the result of probing the routers and API servers, which shows whether this node still has a network.
// MembersConfig.Witness returns it.
type Witnesses struct {
	// Replied is set if at least one router or API server has replied.
	Replied bool
	// HasRouter is set if the node has a router that usually replies, and HasServer if it knows an API server.
	HasRouter, HasServer bool
}

// Members implements boundary.Members with hashicorp/memberlist. It finds out which nodes are alive, and posts them to
// the agent's loop as MembersEvents. It also carries the boundary.Claim and boundary.Handover messages between agents.
//
// Members only does the I/O. A membership.Gossip makes the decisions; see step.
//
// A peer is any Node given to SetPeers. A member is a peer whose agent is in this agent's memberlist.
type Members struct {
	q      *Queue
	cfg    MembersConfig
	list   *memberlist.Memberlist // set before NewMembers returns
	handle func(any)
	log    klog.Logger
	port   *gossipPort
	keys   *gossipKeys // nil if the gossip is not encrypted

	broadcasts *memberlist.TransmitLimitedQueue

	changed       chan struct{} // wakes postEvents
	pingSlots     chan struct{} // semaphore for pings
	handoverSlots chan struct{} // semaphore for SendHandover

	stop     chan struct{} // closed when shutdown begins
	down     chan struct{} // closed when the memberlist has shut down
	stopOnce sync.Once

	// mu guards the fields below. memberlist and the queue broadcasts take it while they hold their own locks, so its
	// holder must call neither.
	mu     sync.Mutex
	gossip *membership.Gossip
	// timer calls tick at the time deadline. The timer is not running if deadline is zero.
	timer    *time.Timer
	deadline time.Time
}

// leaveTimeout bounds each of the two broadcasts with which Leave announces that this node leaves.
const leaveTimeout = 2 * time.Second

// NewMembers opens the gossip port and starts the background goroutines. It joins no other agent until SetPeers is
// called. The function handle receives the events, on the goroutine of the queue q.
func NewMembers(q *Queue, cfg MembersConfig, handle func(any), log klog.Logger) (*Members, error) {
	if cfg.Ping == nil {
		cfg.Ping = Ping
	}
	m := &Members{
		q:             q,
		cfg:           cfg,
		handle:        handle,
		log:           log,
		changed:       make(chan struct{}, 1),
		pingSlots:     make(chan struct{}, maxConcurrentPings),
		handoverSlots: make(chan struct{}, maxConcurrentHandovers),
		stop:          make(chan struct{}),
		down:          make(chan struct{}),
	}
	m.gossip = membership.NewGossip(time.Now(), membership.Config{
		Node:      cfg.Node,
		Timeout:   cfg.timeout(),
		Grace:     cfg.Grace,
		Rejoin:    cfg.rejoin(),
		Readiness: cfg.Readiness,
		Random:    rand.IntN,
	})
	m.broadcasts = &memberlist.TransmitLimitedQueue{RetransmitMult: claimRetransmits, NumNodes: m.numMembers}
	if err := m.start(); err != nil {
		m.step(m.gossip.Stop)
		return nil, fmt.Errorf("membership on %s: %w", cfg.Bind, err)
	}
	go m.postEvents()
	go m.watchForDeafness()
	if cfg.Keys != "" {
		go m.reloadKeysLoop()
	}
	return m, nil
}

// start loads the keys, opens the gossip port, and creates the memberlist.
func (m *Members) start() (err error) {
	if m.cfg.Keys != "" || m.cfg.Key != nil {
		if m.keys, err = newGossipKeys(m.cfg.Keys, m.cfg.Key, m.log); err != nil {
			return err
		}
	}
	if m.port, err = openGossipPort(m); err != nil {
		return err
	}
	go m.port.serve()
	c := m.baseConfig(m.port.members)
	configureFastDetection(c)
	c.Events = eventDelegate{m}
	c.Delegate = gossipDelegate{m}
	c.Merge = mergeDelegate{m}
	// A node that comes back under another address takes its name back at once.
	c.DeadNodeReclaimTime = 10 * time.Millisecond
	if m.keys != nil {
		c.Keyring = m.keys.ring
	}
	if m.list, err = memberlist.Create(c); err != nil {
		return errors.Join(err, m.shutdown())
	}
	return nil
}

// SetPeers sets the cluster's nodes and their addresses, by node name. The first call starts joining the agents of
// those nodes. Later calls contact the new nodes, and forget the removed nodes that are not in the memberlist. It
// implements boundary.Members.
func (m *Members) SetPeers(peers map[string]netip.Addr) {
	m.step(func(now time.Time) { m.gossip.SetPeers(now, peers) })
}

// SetReadiness advertises to the other agents whether this node can hold addresses from pools. It does not wait for the
// broadcast. It implements agent.Seams.SetReadiness.
func (m *Members) SetReadiness(r boundary.Readiness) {
	m.step(func(now time.Time) { m.gossip.SetReadiness(now, r) })
}

// Claim records this node's claims, which announce that it holds or has released addresses from ExternalIPPools, and
// sends the new claims to the other agents. It implements agent.Seams.Claim.
func (m *Members) Claim(claims []boundary.Claim) {
	m.step(func(now time.Time) { m.gossip.Claim(now, claims) })
}

// Rejoin triggers an immediate attempt to join the agents that are missing from the memberlist, instead of waiting for
// the next periodic attempt. It does not wait for the result.
func (m *Members) Rejoin() { m.step(m.gossip.Rejoin) }

// streamTimeout bounds a TCP exchange with another agent, such as a join. It allows for one lost SYN, which Linux
// retransmits after 1 s.
const streamTimeout = 2 * time.Second

// sendOverTCP sends a message to another agent, which receives it in NotifyMsg.
func (m *Members) sendOverTCP(to membership.Target, message []byte) error {
	node := &memberlist.Node{Name: to.Node, Addr: to.Addr.AsSlice(), Port: m.cfg.Bind.Port()}
	return m.list.SendReliable(node, message)
}

// baseConfig returns the memberlist's name, address and timeout, with t as the transport.
func (m *Members) baseConfig(t memberlist.Transport) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = m.cfg.Node
	c.BindAddr, c.BindPort = m.cfg.Bind.Addr().String(), int(m.cfg.Bind.Port())
	c.AdvertiseAddr = c.BindAddr
	c.AdvertisePort = c.BindPort
	c.LogOutput = io.Discard
	c.Transport = t
	c.TCPTimeout = streamTimeout
	// memberlist would allocate a 64 KiB compression table for each probe and each reply. The setting covers TCP too,
	// so state exchanges are larger without it. Every release reads both compressed and uncompressed messages.
	c.EnableCompression = false
	return c
}

// defaultTimeout is the default of MembersConfig.Timeout.
const defaultTimeout = 15 * time.Second

func (cfg *MembersConfig) timeout() time.Duration {
	if cfg.Timeout <= 0 {
		return defaultTimeout
	}
	return cfg.Timeout
}

func (cfg *MembersConfig) rejoin() time.Duration {
	if cfg.Rejoin <= 0 {
		return time.Minute
	}
	return cfg.Rejoin
}

// configureFastDetection tunes memberlist to declare an unresponsive member dead within about 0.6 s. Some agent probes
// the member in each probe interval of 150 ms. A member that does not reply is suspected at the end of the next
// interval, and then has one more interval to refute the suspicion. With more than ten nodes, the time to refute grows
// with the logarithm of the number of nodes.
func configureFastDetection(c *memberlist.Config) {
	const probe = 150 * time.Millisecond
	c.ProbeInterval = probe
	c.ProbeTimeout = probe / 2
	c.SuspicionMult = 1
	c.SuspicionMaxTimeoutMult = 1
	c.GossipInterval = probe / 3
}

// eventDelayPerMember rate-limits MembersEvents. After each event, postEvents waits for this duration times the number
// of live nodes, which is 0.1 s with 5,000 nodes. The limit is needed because the loop's cost for an event is
// proportional to the number of nodes, and thousands may join at once.
const eventDelayPerMember = 20 * time.Microsecond

// postEvents posts a MembersEvent to the loop whenever the membership changes, until the memberlist has shut down.
func (m *Members) postEvents() {
	for {
		select {
		case <-m.changed:
		case <-m.down:
			return
		}
		m.mu.Lock()
		e, isDue := m.gossip.TakeEvent()
		m.mu.Unlock()
		if isDue {
			m.q.Post(func() { m.handle(e) })
			time.Sleep(time.Duration(len(e.Alive)) * eventDelayPerMember)
		}
	}
}

// watchForDeafness periodically reports whether gossip packets still arrive, until this agent stops.
func (m *Members) watchForDeafness() {
	ticker := time.NewTicker(membership.DeafnessInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			hasReceived := m.port.hasReceived.Swap(false)
			m.step(func(now time.Time) { m.gossip.CheckDeafness(now, hasReceived) })
		case <-m.stop:
			return
		}
	}
}

// reloadKeysLoop periodically reloads the gossip keys until the agent stops. When the primary key, which encrypts
// outgoing messages, changes, it joins the other agents again.
func (m *Members) reloadKeysLoop() {
	every := m.cfg.ReadKeys
	if every <= 0 {
		every = defaultKeyReloadInterval
	}
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			if m.keys.reload() {
				m.step(m.gossip.KeyChanged)
			}
		case <-m.stop:
			return
		}
	}
}

// gossipAddress returns the "ip:port" at which the peer with address addr gossips.
func (m *Members) gossipAddress(addr netip.Addr) string {
	return netip.AddrPortFrom(addr, m.cfg.Bind.Port()).String()
}

// Leave announces to the other agents that this node leaves on purpose, and shuts down the gossip. It does nothing
// after an earlier Leave or Close.
func (m *Members) Leave() {
	m.stopOnce.Do(func() {
		m.step(m.gossip.Leave)
		close(m.stop) // this fails pings, whose results the stopped Gossip ignores
		// memberlist has the new metadata now. This update waits until the metadata has been broadcast.
		err := errors.Join(m.list.UpdateNode(leaveTimeout), m.list.Leave(leaveTimeout), m.shutdown())
		if err != nil {
			m.log.Error(err, "Failed to leave the gossip cluster")
		}
	})
}

// Close shuts down the gossip without announcing that to the other agents. Those agents therefore keep treating this
// node as alive for a while (see MembersConfig.Timeout), which lets its agent restart.
func (m *Members) Close() {
	m.stopOnce.Do(func() {
		m.step(m.gossip.Stop)
		close(m.stop)
		if err := m.shutdown(); err != nil {
			m.log.Error(err, "Failed to shut down gossip")
		}
	})
}

func (m *Members) stopped() bool {
	select {
	case <-m.stop:
		return true
	default:
		return false
	}
}

func (m *Members) shutdown() (err error) {
	if m.list != nil {
		err = m.list.Shutdown()
	}
	close(m.down)
	return errors.Join(err, m.port.close())
}

// DefaultGossipPort is the default TCP and UDP port on which agents gossip.
const DefaultGossipPort = 10351
