package shell

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/internal/agent/membership"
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
// A peer is any Node given to SetPeers. A member is a peer whose agent is in this agent's memberlist.
type Members struct {
	q      *Queue
	cfg    MembersConfig
	list   *memberlist.Memberlist // set under mu, before NewMembers returns
	handle func(any)
	log    klog.Logger
	port   *gossipPort
	// keys and cleartext are nil if the gossip is not encrypted.
	keys      *gossipKeys
	cleartext *memberlist.Memberlist

	changed        chan struct{} // wakes postEvents
	rejoinRequests chan struct{} // wakes rejoinLoop
	peerFound      chan struct{} // wakes watchIncompatiblePeers
	pingSlots      chan struct{} // semaphore for pings
	handoverSlots  chan struct{} // semaphore for SendHandover
	identifySlots  chan struct{} // semaphore for the joins of identify

	mu          sync.Mutex
	peers       map[string]netip.Addr
	peersByAddr map[netip.Addr][]string // a Node and its replacement may share an address
	joined      bool                    // the initial join has finished
	leaving     bool
	isDeaf      bool // no gossip packets arrive, although the memberlist has other members
	// advertisedMetadata is this node's metadata according to memberlist.
	advertisedMetadata string
	// earlyClaims has the claims that wait for their holders to become members, by holder.
	earlyClaims map[string][]boundary.Claim
	// recentClaims has the claims of this node that wait for repeatClaims.
	recentClaims []boundary.Claim
	// forceEvent is set if the next MembersEvent must be posted even if it equals the previous one.
	forceEvent  bool
	detector    *membership.Detector
	claims      membership.Claims
	broadcasts  *memberlist.TransmitLimitedQueue
	lastAddr    map[string]netip.Addr // where each member or incompatible peer last answered
	levels      map[string]string     // the protocol level of each node that has advertised one with its readiness
	members     map[string]bool       // the current members, according to memberlist
	sharesPings map[string]bool       // members that take turns to ping; see membership.Detector
	levelless   map[string]bool       // members, including silent ones, that advertise no level
	// readiness is the last readiness that each member advertised, including silent members. Agents that advertise none
	// have no entry.
	readiness      map[string]boundary.Readiness
	ownReadiness   boundary.Readiness
	incompatible   map[string]incompatiblePeer
	checkScheduled map[string]bool // peers with a pending schedulePeerCheck
	stop           chan struct{}   // closed when shutdown begins
	down           chan struct{}   // closed when the memberlists have shut down
	stopOnce       sync.Once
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
		q:              q,
		cfg:            cfg,
		handle:         handle,
		log:            log,
		changed:        make(chan struct{}, 1),
		rejoinRequests: make(chan struct{}, 1),
		peerFound:      make(chan struct{}, 1),
		pingSlots:      make(chan struct{}, maxConcurrentPings),
		handoverSlots:  make(chan struct{}, maxConcurrentHandovers),
		identifySlots:  make(chan struct{}, maxConcurrentIdentifyJoins),
		lastAddr:       map[string]netip.Addr{},
		earlyClaims:    map[string][]boundary.Claim{},
		levels:         map[string]string{},
		members:        map[string]bool{},
		sharesPings:    map[string]bool{},
		levelless:      map[string]bool{},
		readiness:      map[string]boundary.Readiness{},
		ownReadiness:   cfg.Readiness,
		incompatible:   map[string]incompatiblePeer{},
		checkScheduled: map[string]bool{},
		stop:           make(chan struct{}),
		down:           make(chan struct{}),
	}
	m.detector = membership.NewDetector(cfg.Node, cfg.timeout(), m.detectorSeams())
	m.detector.SetGrace(cfg.Grace)
	m.detector.SetOwnReadiness(cfg.Readiness)
	m.broadcasts = &memberlist.TransmitLimitedQueue{RetransmitMult: claimRetransmits, NumNodes: func() int {
		m.mu.Lock()
		defer m.mu.Unlock()
		return len(m.members)
	}}
	if err := m.start(); err != nil {
		return nil, fmt.Errorf("membership on %s: %w", cfg.Bind, err)
	}
	go m.postEvents()
	go m.rejoinLoop()
	go m.watchIncompatiblePeers()
	go m.watchForDeafness()
	if cfg.Keys != "" {
		go m.reloadKeysLoop()
	}
	return m, nil
}

// start loads the keys, opens the gossip port, and creates the memberlist. With encryption it also creates the
// clear-text memberlist.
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
	c.Events = eventDelegate{m, c}
	c.Delegate = gossipDelegate{m}
	// A node that comes back under another address takes its name back at once.
	c.DeadNodeReclaimTime = 10 * time.Millisecond
	if m.keys != nil {
		c.Keyring = m.keys.ring
		m.cleartext, err = newCleartext(m)
	}
	var list *memberlist.Memberlist
	if err == nil {
		list, err = memberlist.Create(c)
	}
	if err != nil {
		return errors.Join(err, m.shutdown())
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = list
	return nil
}

// streamTimeout bounds a TCP exchange with another agent, such as a join. It allows for one lost SYN, which Linux
// retransmits after 1 s.
const streamTimeout = 2 * time.Second

// sendOverTCP sends a message to the agent of the named node, which receives it in NotifyMsg.
func (m *Members) sendOverTCP(node string, addr netip.Addr, message []byte) error {
	to := &memberlist.Node{Name: node, Addr: addr.AsSlice(), Port: m.cfg.Bind.Port()}
	return m.list.SendReliable(to, message)
}

// baseConfig returns the settings that the encrypted and the clear-text memberlist share, with t as the transport.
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

// eventDelegate is the memberlist.EventDelegate that records joins, leaves and metadata updates in Members.
type eventDelegate struct {
	m *Members
	c *memberlist.Config
}

// record updates Members and the failure detector after a memberlist event. isMember is true if the node has joined or
// changed, and false if it has left.
//
// It also sets how long memberlist waits before it declares a suspected member dead. That wait is normally short. It is
// the whole of MembersConfig.Timeout while any member's release is too old to advertise a protocol level. Such a member
// may run the first release, which takes over the addresses of a node as soon as the node is declared dead, even if the
// node's agent is only restarting.
//
// Writing SuspicionMult here is safe, because memberlist reads it under the lock that it holds during this call.
func (n eventDelegate) record(node *memberlist.Node, isMember bool) {
	m := n.m
	m.mu.Lock()
	defer m.mu.Unlock()
	defer m.signalChange()
	if node.Name == m.cfg.Node {
		m.advertisedMetadata = string(node.Meta)
	}
	switch {
	case isMember:
		m.lastAddr[node.Name] = addrOf(node)
		m.detector.Heard(node.Name)
	case string(node.Meta) == leavingMetadata:
		m.detector.Left(node.Name)
	default:
		m.detector.Lost(node.Name)
	}
	if meta := string(node.Meta); isMember && meta != "" && meta != levelPingsAlone && meta != leavingMetadata {
		m.sharesPings[node.Name] = true
	} else {
		delete(m.sharesPings, node.Name)
	}
	if isMember {
		m.members[node.Name] = true
		delete(m.incompatible, node.Name)
		if len(m.earlyClaims[node.Name]) > 0 {
			go m.mergeEarlyClaims(node.Name) // It needs mu.
		}
	} else {
		delete(m.members, node.Name)
	}
	if len(node.Meta) == 0 {
		m.levelless[node.Name] = true
	} else {
		delete(m.levelless, node.Name)
	}
	m.recordReadiness(node.Name, string(node.Meta))
	hasLeft := !isMember && string(node.Meta) == leavingMetadata && node.Name != m.cfg.Node
	if _, isPeer := m.peers[node.Name]; hasLeft && !isPeer {
		m.forget(node.Name) // The Node was deleted while its agent was still a member.
	}
	n.c.SuspicionMult = 1
	for name := range m.levelless {
		if m.members[name] {
			n.c.SuspicionMult = max(1, int(m.cfg.timeout()/n.c.ProbeInterval))
			break
		}
	}
}

func (n eventDelegate) NotifyJoin(o *memberlist.Node) { n.record(o, true) }

func (n eventDelegate) NotifyLeave(o *memberlist.Node) {
	n.record(o, false)
	if string(o.Meta) != leavingMetadata {
		n.m.schedulePeerCheck(o.Name) // its agent may run with another key now
	}
}

// NotifyUpdate records a member's new metadata. memberlist also calls it, instead of NotifyJoin, if a node's agent was
// replaced by another release before any member noticed that the agent was down.
func (n eventDelegate) NotifyUpdate(o *memberlist.Node) { n.record(o, true) }

// signalChange wakes postEvents, which posts a MembersEvent if the membership has changed. It never blocks, because
// memberlist holds its lock while it calls the delegates.
func (m *Members) signalChange() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// eventDelayPerMember rate-limits MembersEvents. After each event, postEvents waits for this duration times the number
// of live nodes, which is 0.1 s with 5,000 nodes. The limit is needed because the loop's cost for an event is
// proportional to the number of nodes, and thousands may join at once.
const eventDelayPerMember = 20 * time.Microsecond

// postEvents posts a MembersEvent to the loop whenever the membership changes, until the memberlists have shut down.
func (m *Members) postEvents() {
	var last boundary.MembersEvent
	for {
		select {
		case <-m.changed:
		case <-m.down:
			return
		}
		e, force := m.takeEvent()
		if force || e.Missed || !reflect.DeepEqual(e, last) {
			last = e
			last.Missed = false
			m.q.Post(func() { m.handle(e) })
			time.Sleep(time.Duration(len(e.Alive)) * eventDelayPerMember)
		}
	}
}

// takeEvent builds a MembersEvent from the current state. The second result is true if the event must be posted even if
// it equals the previous one. That result comes from m.forceEvent, which takeEvent clears.
func (m *Members) takeEvent() (e boundary.MembersEvent, force bool) {
	m.mu.Lock()
	e = boundary.MembersEvent{Alive: m.incompatibleOf(legacyKeyPeer), Joined: m.joined, Claims: m.claims.All(),
		FirstRelease: len(m.incompatibleOf(cleartextPeer)) > 0}
	m.detector.Describe(&e)
	if len(e.Alive) == 0 {
		e.Alive = append(m.detector.Suspected(), m.incompatibleOf(greetingPeer, cleartextPeer)...)
		e.Alive = append(e.Alive, m.responsiveMembers()...)
	}
	e.EarlierRelease = e.FirstRelease || slices.ContainsFunc(e.Alive, func(n string) bool { return m.levelless[n] })
	m.describeLevels(&e)
	e.Silent = append(e.Silent, m.incompatibleOf(greetingPeer)...) // Their claims do not arrive.
	force, m.forceEvent = m.forceEvent, false
	m.mu.Unlock()
	slices.Sort(e.Alive)
	e.Alive = slices.Compact(e.Alive)
	slices.Sort(e.Silent)
	e.Silent = slices.Compact(e.Silent)
	return e, force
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
			if !m.keys.reload() {
				continue
			}
			m.mu.Lock()
			known := m.peers != nil
			m.mu.Unlock()
			if known { // otherwise the first SetPeers starts the join
				m.initialJoin()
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
		close(m.stop)
		m.mu.Lock()
		m.leaving = true
		m.mu.Unlock()
		err := errors.Join(m.advertiseMetadata(leaveTimeout), m.list.Leave(leaveTimeout), m.shutdown())
		if err != nil {
			m.log.Error(err, "Failed to leave the gossip cluster")
		}
	})
}

// Close shuts down the gossip without announcing that to the other agents. Those agents therefore keep treating this
// node as alive for a while (see MembersConfig.Timeout), which lets its agent restart.
func (m *Members) Close() {
	m.stopOnce.Do(func() {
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
	for _, list := range []*memberlist.Memberlist{m.list, m.cleartext} {
		if list != nil {
			err = errors.Join(err, list.Shutdown())
		}
	}
	close(m.down)
	return errors.Join(err, m.port.close())
}

// DefaultGossipPort is the default TCP and UDP port on which agents gossip.
const DefaultGossipPort = 10351

// ParsePort parses a decimal port number from 1 to 65535.
func ParsePort(s string) (uint16, error) {
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("port %q: want 1 to 65535", s)
	}
	return uint16(n), nil
}
