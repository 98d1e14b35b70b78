package shell_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/shell"
)

// network is an in-memory network that carries the gossip of agents. It runs on virtual time, so sleeps are instant.
// Node nK has the address 10.0.0.K.
//
// The load of the machine does not affect a test, but no two runs are the same: memberlist chooses its targets with
// unseeded randomness, and goroutines run in any order. A test must therefore allow for the slowest order.
type network struct {
	t           *testing.T
	peers       map[string]netip.Addr
	lossPercent int
	log         klog.Logger // of the agents that start from now on

	mu        sync.Mutex
	random    *rand.Rand
	at        map[netip.Addr]*link
	off       map[netip.Addr]bool // nodes that answer no pings
	unplugged map[string]bool     // nodes whose own pings are lost
	cleanups  []func()
	// pinged counts the pings to a node, dialled the connections from it.
	pinged, dialled addrCounter
}

const (
	gossipPort     = 10351
	maxDelayMillis = 20 // ms
	// maxShortRaceNodes is the size of the largest cluster that runs under the race detector with -short.
	maxShortRaceNodes = 4
)

func hasRaceDetector() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

// onNetwork runs test on a network with the given number of nodes. No agent runs on them yet.
func onNetwork(t *testing.T, nodes int, test func(w *network)) {
	if hasRaceDetector() {
		if testing.Short() && nodes > maxShortRaceNodes {
			t.Skip("a large cluster is slow under the race detector")
		}
		// Go 1.26 runs all timers of a synctest bubble in one context of the race detector. A goroutine that receives
		// from a timer that is already due, such as one of memberlist's tickers, runs that timer on its own thread. If
		// two threads do so at once, the race detector crashes. It finds races on one thread too, because it looks for
		// missing synchronisation and not for simultaneous access.
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	}
	synctest.Test(t, func(t *testing.T) {
		w := &network{t: t, random: rand.New(rand.NewPCG(1, 2)), at: map[netip.Addr]*link{},
			peers: map[string]netip.Addr{}, off: map[netip.Addr]bool{}, unplugged: map[string]bool{},
			log: klog.Background()}
		w.pinged, w.dialled = addrCounter{w, map[netip.Addr]int{}}, addrCounter{w, map[netip.Addr]int{}}
		for i := range byte(nodes) {
			w.peers[fmt.Sprint("n", i+1)] = netip.AddrFrom4([4]byte{10, 0, 0, i + 1})
		}
		defer func() {
			for _, end := range w.cleanups {
				end()
			}
			// Let the agents' goroutines finish. The virtual clock stops when this function returns, and they would
			// hang.
			time.Sleep(10 * time.Minute)
		}()
		test(w)
	})
}

// member is a running agent, with the MembersEvents that it has posted since its initial join.
type member struct {
	*shell.Members
	t            *testing.T
	name         string
	mu           sync.Mutex
	joinedEvents []boundary.MembersEvent
	// events counts all MembersEvents, including those before the initial join.
	events    int
	handovers []boundary.Handover
}

// start starts the agent of a node.
func (w *network) start(name string, cfg shell.MembersConfig) *member {
	w.t.Helper()
	q := shell.NewQueue()
	ctx, cancel := context.WithCancel(w.t.Context())
	go q.Run(ctx)
	cfg.Node = name
	cfg.Bind = netip.AddrPortFrom(w.peers[name], gossipPort)
	cfg.Transport = w.listen(name)
	cfg.Ping = func(to netip.Addr) bool {
		replied := w.ping(to)
		w.mu.Lock()
		defer w.mu.Unlock()
		return replied && !w.unplugged[name]
	}
	m := &member{t: w.t, name: name}
	var err error
	m.Members, err = shell.NewMembers(q, cfg, func(ev any) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if h, ok := ev.(boundary.Handover); ok {
			m.handovers = append(m.handovers, h)
			return
		}
		m.events++
		if e := ev.(boundary.MembersEvent); e.Joined {
			m.joinedEvents = append(m.joinedEvents, e)
		}
	}, w.log)
	if err != nil {
		w.t.Fatal(err)
	}
	w.cleanups = append(w.cleanups, m.Close, cancel)
	m.SetPeers(w.peers)
	synctest.Wait() // The agent gets as far as it can before the next one starts, which is the worst order.
	return m
}

// startFirstRelease starts a memberlist configured like the agent of the first release. A nil key means clear text.
func (w *network) startFirstRelease(name string, key []byte) *memberlist.Memberlist {
	w.t.Helper()
	c := memberlist.DefaultLANConfig()
	c.Name = name
	c.SecretKey = key
	c.Transport = w.listen(name)
	c.LogOutput = io.Discard
	c.SuspicionMult = 12
	c.SuspicionMaxTimeoutMult = 1
	list, err := memberlist.Create(c)
	if err != nil {
		w.t.Fatal(err)
	}
	w.cleanups = append(w.cleanups, func() { _ = list.Shutdown() })
	for _, addr := range w.peers {
		_, _ = list.Join([]string{netip.AddrPortFrom(addr, gossipPort).String()})
	}
	return list
}

// history returns joinedEvents.
func (m *member) history() []boundary.MembersEvent {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.joinedEvents)
}

func (m *member) last() boundary.MembersEvent {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.joinedEvents) == 0 {
		return boundary.MembersEvent{}
	}
	return m.joinedEvents[len(m.joinedEvents)-1]
}

// expectAlive fails the test unless the agent's last event lists exactly the nodes in want as alive.
func (m *member) expectAlive(want string) {
	m.t.Helper()
	if got := strings.Join(m.last().Alive, " "); got != want {
		m.t.Errorf("%s counts %q as alive, want %q", m.name, got, want)
	}
}

// expectAlwaysAlive fails the test unless every event in joinedEvents lists exactly the nodes in want as alive.
func (m *member) expectAlwaysAlive(want string) {
	m.t.Helper()
	m.expectAlive(want)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.joinedEvents {
		if got := strings.Join(e.Alive, " "); got != want {
			m.t.Errorf("%s once counted %q as alive, want always %q", m.name, got, want)
			return
		}
	}
}

func (w *network) randomInt(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.random.IntN(n)
}

func (w *network) ping(addr netip.Addr) bool {
	w.pinged.add(addr)
	time.Sleep(time.Millisecond) // round trip
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.off[addr]
}

func (w *network) setAnswersPings(name string, answers bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.off[w.peers[name]] = !answers
}

// setConnected connects a node to the network, or disconnects it.
func (w *network) setConnected(name string, in bool) {
	w.setAnswersPings(name, in)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unplugged[name] = !in
	w.at[w.peers[name]].paused.Store(!in)
}

// link is the memberlist.Transport of one agent.
type link struct {
	w       *network
	addr    netip.Addr
	paused  atomic.Bool // nothing comes in or goes out
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
	once    sync.Once
}

func (w *network) listen(name string) *link { return w.listenAt(w.peers[name]) }

func (w *network) listenAt(addr netip.Addr) *link {
	l := &link{w: w, addr: addr, packets: make(chan *memberlist.Packet, 1000), streams: make(chan net.Conn),
		done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at[l.addr] = l
	return l
}

// linkTo returns the link at the "host:port" in to, or nil if there never was one. to may be invalid: an agent without
// a key occasionally misreads an encrypted packet as a request to probe "<nil>".
func (w *network) linkTo(to string) *link {
	addr, _ := netip.ParseAddrPort(to)
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.at[addr.Addr()]
}

func (l *link) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return l.addr.AsSlice(), gossipPort, nil
}

func (l *link) WriteTo(b []byte, to string) (time.Time, error) {
	dest := l.w.linkTo(to)
	if dest == nil || l.paused.Load() || l.w.randomInt(100) < l.w.lossPercent {
		return time.Now(), nil
	}
	p := &memberlist.Packet{Buf: slices.Clone(b), From: &net.UDPAddr{IP: l.addr.AsSlice(), Port: gossipPort}}
	time.AfterFunc(time.Duration(l.w.randomInt(maxDelayMillis))*time.Millisecond, func() {
		if dest.paused.Load() {
			return
		}
		p.Timestamp = time.Now()
		select {
		case dest.packets <- p:
		case <-dest.done:
		}
	})
	return time.Now(), nil
}

func (l *link) PacketCh() <-chan *memberlist.Packet { return l.packets }

func (l *link) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	l.w.dialled.add(l.addr)
	// The handshake takes time. Agents that a test starts without a sleep in between therefore all listen before any
	// of them connects, in whatever order their goroutines run.
	time.Sleep(time.Millisecond)
	dest := l.w.linkTo(to)
	if dest == nil {
		return nil, syscall.ECONNREFUSED
	}
	if l.paused.Load() || dest.paused.Load() {
		// Block until the timeout, as TCP does when the peer does not answer.
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	here, there := net.Pipe()
	select {
	case dest.streams <- acceptedConn{there, l.addr}:
		return here, nil
	case <-dest.done:
		return nil, syscall.ECONNREFUSED
	case <-time.After(timeout):
		return nil, os.ErrDeadlineExceeded
	}
}

// acceptedConn is a connection whose RemoteAddr is the address of the dialling node.
type acceptedConn struct {
	net.Conn
	from netip.Addr
}

func (c acceptedConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: c.from.AsSlice(), Port: 40000} }

func (l *link) StreamCh() <-chan net.Conn { return l.streams }

func (l *link) Shutdown() error {
	l.once.Do(func() { close(l.done) })
	return nil
}
