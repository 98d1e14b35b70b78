package shell

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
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
	// Rejoin is how often members that are missing are joined again; 0: a minute.
	Rejoin time.Duration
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
	keys      *keys
	cleartext *memberlist.Memberlist

	telling sync.Mutex // one tells at a time, so that the last one to post knows the newest

	mu      sync.Mutex
	peers   map[string]netip.Addr
	joined  bool // the peers were tried
	leaving bool
	members map[string]bool // as memberlist has notified
	earlier map[string]bool // members, also silent ones, whose agents have no level
	// silences are the members and strangers that stopped answering.
	silences  map[string]*silence
	strangers map[string]stranger
	meeting   map[string]bool // see meetSoon
	pings     map[string]bool // nodes that have answered a ping
	stop      chan struct{}   // closed when this agent begins to end
	down      chan struct{}   // closed when its memberlists have ended
	once      sync.Once
}

// joinPatience bounds how long the peers are tried before this node goes by what it knows: each that is off takes
// memberlist 2 s, and one whose agent is being replaced, too, refuses at once and is there a moment later.
const (
	joinPatience = 3 * time.Second
	joinRetry    = 100 * time.Millisecond
)

// leaveTimeout bounds how long the word that this node leaves may take.
const leaveTimeout = 2 * time.Second

// NewMembers joins nobody yet: SetPeers says whom.
func NewMembers(q *Queue, cfg MembersConfig, handle func(any), log klog.Logger) (*Members, error) {
	if cfg.Ping == nil {
		cfg.Ping = Ping
	}
	m := &Members{
		q: q, cfg: cfg, handle: handle, log: log, stop: make(chan struct{}), silences: map[string]*silence{},
		pings: map[string]bool{}, members: map[string]bool{}, strangers: map[string]stranger{},
		meeting: map[string]bool{}, earlier: map[string]bool{}, down: make(chan struct{}),
	}
	if err := m.start(); err != nil {
		return nil, fmt.Errorf("membership on %s: %w", cfg.Bind, err)
	}
	m.tell(false)
	go m.rejoin()
	go m.watchStrangers()
	if cfg.Keys != "" {
		go m.renewKeys()
	}
	return m, nil
}

// start opens the port and makes the memberlists.
func (m *Members) start() (err error) {
	if m.cfg.Keys != "" || m.cfg.Key != nil {
		if m.keys, err = newKeys(m.cfg.Keys, m.cfg.Key, m.log); err != nil {
			return err
		}
	}
	if m.port, err = openGossipPort(m); err != nil {
		return err
	}
	go m.port.serve()
	c := m.config(m.port.members)
	detect(c)
	c.Events, c.Delegate = notify{m, c}, metadata{m}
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

// config returns what all memberlists of this node have in common.
func (m *Members) config(t memberlist.Transport) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = m.cfg.Node
	c.BindAddr, c.BindPort = m.cfg.Bind.Addr().String(), int(m.cfg.Bind.Port())
	c.AdvertiseAddr, c.AdvertisePort = c.BindAddr, c.BindPort
	c.LogOutput, c.Transport, c.TCPTimeout = io.Discard, t, streamTimeout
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

// detect has memberlist give up a member that is silent within 0.6 s: each is probed by somebody in every interval, is
// suspected at the end of the next one, and has a third one to object. In clusters of more than ten nodes that last one
// grows with the logarithm of their number.
func detect(c *memberlist.Config) {
	const probe = 150 * time.Millisecond
	c.ProbeInterval, c.ProbeTimeout = probe, probe/2
	c.SuspicionMult, c.SuspicionMaxTimeoutMult = 1, 1
	c.GossipInterval = probe / 3
}

// notify is memberlist's way to tell of changes.
type notify struct {
	m *Members
	c *memberlist.Config
}

// note records a member that came, changed or went. While members without a level are there, a suspect has the whole
// timeout to refute: agents of the first release take a member's addresses as soon as anybody declares it dead, though
// its agent only restarts. Those of the second declare a death quickly themselves. memberlist reads SuspicionMult under
// the lock that it holds while it notifies.
func (n notify) note(o *memberlist.Node, member bool) {
	m := n.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if member {
		m.members[o.Name] = true
		delete(m.strangers, o.Name)
	} else {
		delete(m.members, o.Name)
	}
	if len(o.Meta) == 0 {
		m.earlier[o.Name] = true
	} else {
		delete(m.earlier, o.Name)
	}
	n.c.SuspicionMult = 1
	for name := range m.earlier {
		if m.members[name] {
			n.c.SuspicionMult = max(1, int(m.cfg.timeout()/n.c.ProbeInterval))
			break
		}
	}
}

func (n notify) NotifyJoin(o *memberlist.Node) {
	n.note(o, true)
	if o.Name == n.m.cfg.Node {
		n.m.tell(false)
		return
	}
	n.m.tell(n.m.heard(o.Name, addrOf(o)))
}

func (n notify) NotifyLeave(o *memberlist.Node) {
	n.note(o, false)
	if string(o.Meta) == leaving {
		n.m.tell(false)
		return
	}
	n.m.silent(o.Name, addrOf(o))
	n.m.meetSoon(o.Name) // its agent may run with another key now
}

// NotifyUpdate is how an agent shows that was replaced, by another release, before anybody missed it.
func (n notify) NotifyUpdate(o *memberlist.Node) {
	n.note(o, true)
	n.m.tell(false)
}

// metadata is what a member tells the others of itself: its level, or that it is leaving. memberlist knows who left,
// and does not say.
type metadata struct{ m *Members }

const (
	leaving = "leaving"
	// level counts the changes of how agents place addresses. Earlier releases have no metadata.
	level = "1"
)

func (w metadata) NodeMeta(int) []byte {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	if w.m.leaving {
		return []byte(leaving)
	}
	return []byte(level)
}

func (metadata) NotifyMsg([]byte)                {}
func (metadata) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState tells who joins which members are silent and still count: memberlist tells it only of the others.
func (w metadata) LocalState(bool) []byte { return []byte(strings.Join(w.m.stillCount(), " ")) }

// MergeRemoteState has an agent that starts wait for those, too. Later it hears itself who falls silent.
func (w metadata) MergeRemoteState(names []byte, _ bool) {
	for _, name := range strings.Fields(string(names)) {
		w.m.mu.Lock()
		addr, known := w.m.peers[name]
		known = known && !w.m.joined && name != w.m.cfg.Node
		w.m.mu.Unlock()
		if known {
			w.m.silent(name, addr)
		}
	}
}

// tell posts who is alive. It runs on a goroutine of its own: memberlist holds its lock while it notifies.
func (m *Members) tell(missed bool) {
	go func() {
		m.telling.Lock()
		defer m.telling.Unlock()
		m.mu.Lock()
		list, joined := m.list, m.joined
		m.mu.Unlock()
		if list == nil {
			return // memberlist is being made, and tells of this node itself; NewMembers tells after that
		}
		e := boundary.MembersEvent{Alive: m.strangersOf(deaf), Joined: joined, Missed: missed,
			FirstRelease: len(m.strangersOf(cleartext)) > 0}
		if len(e.Alive) == 0 {
			// Who falls silent, is back or joins meanwhile is in one of these.
			e.Alive = append(m.stillCount(), m.strangersOf(counting, cleartext)...)
			for _, n := range list.Members() {
				e.Alive = append(e.Alive, n.Name)
			}
			e.Alive = slices.Concat(e.Alive, m.stillCount(), m.strangersOf(counting, cleartext))
		}
		slices.Sort(e.Alive)
		e.Alive = slices.Compact(e.Alive)
		m.mu.Lock()
		e.EarlierRelease = e.FirstRelease || slices.ContainsFunc(e.Alive, func(n string) bool { return m.earlier[n] })
		m.mu.Unlock()
		m.q.Post(func() { m.handle(e) })
	}()
}

func (m *Members) SetPeers(peers map[string]netip.Addr) {
	m.mu.Lock()
	m.peers = maps.Clone(peers)
	m.mu.Unlock()
	go m.tryPeers()
}

// tryPeers joins the peers, and tells who is alive.
func (m *Members) tryPeers() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		// Sleep and try again: a peer whose agent starts at the same time refuses until it listens, and cannot say
		// when.
		for end := time.Now().Add(joinPatience); !m.join() && time.Now().Before(end); time.Sleep(joinRetry) {
		}
	}()
	select {
	case <-done:
	case <-time.After(joinPatience):
		m.meetMissing() // peers that are off may have kept join from getting to the strangers
	case <-m.stop:
		return
	}
	m.awaitAbsent()
	m.mu.Lock()
	m.joined = true
	m.mu.Unlock()
	m.tell(false)
}

func (m *Members) rejoin() {
	every := m.cfg.Rejoin
	if every <= 0 {
		every = time.Minute
	}
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			m.join()
		case <-m.stop:
			return
		}
	}
}

// renewKeys follows the keys of the gossip, and joins the others once it has theirs.
func (m *Members) renewKeys() {
	every := m.cfg.ReadKeys
	if every <= 0 {
		every = readKeysEvery
	}
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			if !m.keys.update() {
				continue
			}
			m.mu.Lock()
			known := m.peers != nil
			m.mu.Unlock()
			if known { // else SetPeers does it
				m.tryPeers()
			}
		case <-m.stop:
			return
		}
	}
}

// join tries the peers that are not members; it returns whether all are members or strangers now. That a peer answered
// is not enough: one that has just begun to listen does not yet count itself as a member.
func (m *Members) join() bool {
	missing := m.missing()
	if len(missing) == 0 {
		return true
	}
	var addrs []string
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		addrs = append(addrs, m.portOf(missing[name]))
	}
	if _, err := m.list.Join(addrs); err != nil {
		m.log.V(2).Info("Some members could not be joined", "addresses", addrs, "err", err)
	}
	return m.meetMissing()
}

// missing returns the peers that are not members.
func (m *Members) missing() map[string]netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()
	missing := maps.Clone(m.peers)
	maps.DeleteFunc(missing, func(name string, _ netip.Addr) bool { return m.members[name] })
	return missing
}

// portOf returns the gossip port of a peer as memberlist takes it.
func (m *Members) portOf(addr netip.Addr) string {
	return netip.AddrPortFrom(addr, m.cfg.Bind.Port()).String()
}

func (m *Members) Leave() {
	m.once.Do(func() {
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
	m.once.Do(func() {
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
