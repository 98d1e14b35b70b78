package shell

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/internal/plugin/membership"
)

// MembersConfig says how a node takes part in the membership.
type MembersConfig struct {
	Node string
	Bind netip.AddrPort // transport address and gossip port
	// Key encrypts the gossip: 16, 24 or 32 bytes. Keys is a directory of keys, of which the first encrypts if there is
	// no Key; without both, the gossip is clear text. ReadKeys is how often the directory is read; 0: 10 s.
	Key      []byte
	Keys     string
	ReadKeys time.Duration
	// Timeout is how long an agent may be away while its node answers pings; 0: 15 s. A node that does not is taken for
	// dead within a second.
	Timeout time.Duration
	// Ping reports whether a node answers; nil: Ping. Transport carries the gossip; nil: TCP and UDP.
	Ping      func(netip.Addr) bool
	Transport memberlist.Transport
	// Witness tests whether the node reaches machines that are no nodes. It may block for a moment. If it is nil, there
	// are none.
	Witness func() Witnesses
	// Rejoin is how often members that are missing are joined again; 0: a minute.
	Rejoin time.Duration
	// Readiness is what the node reports until SetReadiness is called.
	Readiness boundary.Readiness
}

// Witnesses is the result of MembersConfig.Witness.
type Witnesses struct {
	// Replied is set if any of them has replied.
	Replied bool
	// HasRouter is set if the node has a router that usually replies, and HasServer if it knows an API server.
	HasRouter, HasServer bool
}

// Members is boundary.Members over hashicorp/memberlist.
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

	changed        chan struct{} // there may be something to tell
	rejoinRequests chan struct{} // see Rejoin
	pingSlots      chan struct{} // has an element for each ping that is under way
	handoverSlots  chan struct{} // likewise for the messages of SendHandover
	identifySlots  chan struct{} // likewise for the joins of identify

	mu          sync.Mutex
	peers       map[string]netip.Addr
	peersByAddr map[netip.Addr][]string // the peers by address: a Node and its replacement may have the same
	joined      bool                    // the peers were tried
	leaving     bool
	// forceEvent is set if the next MembersEvent is due even if it is like the last.
	forceEvent  bool
	detector    *membership.Detector
	claims      membership.Claims
	broadcasts  *memberlist.TransmitLimitedQueue
	lastAddr    map[string]netip.Addr // where members and strangers have answered last
	claimless   map[string]bool       // members, also silent ones, whose agents have a level without claims
	members     map[string]bool       // as memberlist has notified
	sharesPings map[string]bool       // members that take turns to ping, see membership.Detector
	levelless   map[string]bool       // members, also silent ones, whose agents have no level
	// readiness is what the members, also silent ones, have reported last. It lacks the agents that report none.
	readiness      map[string]boundary.Readiness
	ownReadiness   boundary.Readiness
	incompatible   map[string]incompatiblePeer
	checkScheduled map[string]bool // see meetSoon
	stop           chan struct{}   // closed when this agent begins to end
	down           chan struct{}   // closed when its memberlists have ended
	stopOnce       sync.Once
}

// leaveTimeout bounds how long the word that this node leaves may take.
const leaveTimeout = 2 * time.Second

// NewMembers joins nobody yet: SetPeers says whom.
func NewMembers(q *Queue, cfg MembersConfig, handle func(any), log klog.Logger) (*Members, error) {
	if cfg.Ping == nil {
		cfg.Ping = Ping
	}
	m := &Members{
		q: q, cfg: cfg, handle: handle, log: log, stop: make(chan struct{}), claimless: map[string]bool{},
		lastAddr: map[string]netip.Addr{}, members: map[string]bool{}, incompatible: map[string]incompatiblePeer{},
		sharesPings: map[string]bool{}, changed: make(chan struct{}, 1), pingSlots: make(chan struct{}, maxConcurrentPings),
		identifySlots: make(chan struct{}, maxConcurrentIdentifyJoins), rejoinRequests: make(chan struct{}, 1),
		checkScheduled: map[string]bool{}, levelless: map[string]bool{}, down: make(chan struct{}),
		readiness: map[string]boundary.Readiness{}, ownReadiness: cfg.Readiness, handoverSlots: make(chan struct{}, maxConcurrentHandovers),
	}
	m.detector = membership.NewDetector(cfg.Node, cfg.timeout(), m.detectorSeams())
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
	if cfg.Keys != "" {
		go m.reloadKeysLoop()
	}
	return m, nil
}

// start opens the port and makes the memberlists.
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

// streamTimeout is how long joining an agent that does not answer takes before it is tried anew. Linux repeats a lost
// SYN after 1 s.
const streamTimeout = 2 * time.Second

// baseConfig returns what all memberlists of this node have in common.
func (m *Members) baseConfig(t memberlist.Transport) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = m.cfg.Node
	c.BindAddr, c.BindPort = m.cfg.Bind.Addr().String(), int(m.cfg.Bind.Port())
	c.AdvertiseAddr = c.BindAddr
	c.AdvertisePort = c.BindPort
	c.LogOutput = io.Discard
	c.Transport = t
	c.TCPTimeout = streamTimeout
	return c
}

// defaultTimeout is how long an agent may be away.
const defaultTimeout = 15 * time.Second

func (cfg *MembersConfig) timeout() time.Duration {
	if cfg.Timeout <= 0 {
		return defaultTimeout
	}
	return cfg.Timeout
}

// configureFastDetection has memberlist give up a member that is silent within 0.6 s: each is probed by somebody in every interval, is
// suspected at the end of the next one, and has a third one to object. In clusters of more than ten nodes that last one
// grows with the logarithm of their number.
func configureFastDetection(c *memberlist.Config) {
	const probe = 150 * time.Millisecond
	c.ProbeInterval = probe
	c.ProbeTimeout = probe / 2
	c.SuspicionMult = 1
	c.SuspicionMaxTimeoutMult = 1
	c.GossipInterval = probe / 3
}

// eventDelegate is memberlist's way to tell of changes.
type eventDelegate struct {
	m *Members
	c *memberlist.Config
}

// record records a member that came, changed or went. While members without a level are there, a suspect has the whole
// timeout to refute: agents of the first release take a member's addresses as soon as anybody declares it dead, though
// its agent only restarts. Those of the second declare a death quickly themselves. memberlist reads SuspicionMult under
// the lock that it holds while it notifies.
func (n eventDelegate) record(node *memberlist.Node, isMember bool) {
	m := n.m
	m.mu.Lock()
	defer m.mu.Unlock()
	defer m.signalChange()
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
	} else {
		delete(m.members, node.Name)
	}
	if len(node.Meta) == 0 {
		m.levelless[node.Name] = true
	} else {
		delete(m.levelless, node.Name)
	}
	m.recordReadiness(node.Name, string(node.Meta))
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

// NotifyUpdate is how an agent shows that was replaced, by another release, before anybody missed it.
func (n eventDelegate) NotifyUpdate(o *memberlist.Node) { n.record(o, true) }

// signalChange has the loop told who is alive, if that has changed. It does not wait: memberlist holds its lock while it
// notifies.
func (m *Members) signalChange() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// eventDelayPerMember is how long, for each member, the next event waits after one: 0.1 s among 5,000. An event costs the loop as
// much as there are members, and thousands may join at once.
const eventDelayPerMember = 20 * time.Microsecond

// postEvents posts MembersEvents until the memberlists have ended.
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

// takeEvent returns who is alive now.
func (m *Members) takeEvent() (e boundary.MembersEvent, force bool) {
	m.mu.Lock()
	e = boundary.MembersEvent{Alive: m.incompatibleOf(legacyKeyPeer), Joined: m.joined, Claims: m.claims.All(),
		FirstRelease: len(m.incompatibleOf(cleartextPeer)) > 0}
	m.detector.Describe(&e)
	if len(e.Alive) == 0 {
		e.Alive = append(m.detector.Silent(), m.incompatibleOf(greetingPeer, cleartextPeer)...)
		e.Alive = slices.AppendSeq(e.Alive, maps.Keys(m.members))
	}
	e.EarlierRelease = e.FirstRelease || slices.ContainsFunc(e.Alive, func(n string) bool { return m.levelless[n] })
	e.Readiness, e.HashOnly = m.readinessOf(e.Alive)
	e.WithoutClaims = e.HashOnly || slices.ContainsFunc(e.Alive, func(n string) bool { return m.claimless[n] })
	force, m.forceEvent = m.forceEvent, false
	m.mu.Unlock()
	slices.Sort(e.Alive)
	e.Alive = slices.Compact(e.Alive)
	return e, force
}

// reloadKeysLoop follows the keys of the gossip, and joins the others once it has theirs.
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
			if known { // else SetPeers does it
				m.initialJoin()
			}
		case <-m.stop:
			return
		}
	}
}

// gossipAddress returns the gossip port of a peer as memberlist takes it.
func (m *Members) gossipAddress(addr netip.Addr) string {
	return netip.AddrPortFrom(addr, m.cfg.Bind.Port()).String()
}

func (m *Members) Leave() {
	m.stopOnce.Do(func() {
		close(m.stop)
		m.mu.Lock()
		m.leaving = true
		m.mu.Unlock()
		if err := errors.Join(m.list.UpdateNode(leaveTimeout), m.list.Leave(leaveTimeout), m.shutdown()); err != nil {
			m.log.Error(err, "Leaving the membership failed")
		}
	})
}

// Close ends the membership without a word: the process is replaced.
func (m *Members) Close() {
	m.stopOnce.Do(func() {
		close(m.stop)
		if err := m.shutdown(); err != nil {
			m.log.Error(err, "Ending the membership failed")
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

// DefaultGossipPort is where members talk, TCP and UDP.
const DefaultGossipPort = 10351

// ParsePort reads a port number.
func ParsePort(s string) (uint16, error) {
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("port %q: want 1 to 65535", s)
	}
	return uint16(n), nil
}
