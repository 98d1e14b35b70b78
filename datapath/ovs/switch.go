// Package ovs is datapath.Switch on a real Open vSwitch: one persistent OpenFlow connection and one to the
// database for each bridge, and the control socket for what neither offers. It runs no ovs-* program.
//
//	caller's loop ──Apply──▶ Switch ──bundle──▶ channel (OpenFlow 1.5) ──▶ ovs-vswitchd
//	      ▲                    ├─────ports───▶ ovsdb.Client (RFC 7047) ──▶ ovsdb-server
//	      └─────── Post ◀──────┴─────dump────▶ unixctl.Client
//
// All goroutines are in here. Results and events reach the caller by Config.Post only.
package ovs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/datapath/ovsdb/database"
	"towtank/datapath/unixctl"
)

// Config says where a bridge is and who hears of it.
type Config struct {
	Bridge   string
	Database string // path of ovsdb-server's socket
	OpenFlow string // path of the bridge's management socket, RUNDIR/BRIDGE.mgmt
	// Control is the path of ovs-vswitchd's control socket; or of its pid file (….pid), beside which the
	// socket is under a name that changes with every start.
	Control string

	// Post runs a function in the caller's loop. Required.
	Post func(func())
	// Port, Disconnect and PacketIn hear of events, by Post; nil: nobody does. PacketIn is called from the
	// reading goroutine, without Post: the refusal of packets does not enter the loop.
	Port       func(datapath.PortEvent)
	Disconnect func(datapath.DisconnectEvent)
	PacketIn   func(*openflow.PacketIn)

	// Strange hears, once, of an entry of conntrack that DumpConntrack cannot read and leaves out; nil: nobody does.
	// It is called without Post.
	Strange func(error)

	// LearnedTables are tables in which all flows were learned: they are left out of Dump.
	LearnedTables []uint8
	// MostLearned is how many flows each of them may have, 0: no limit. See limitLearned.
	MostLearned int
	// Neighbour returns the Ethernet address by which a node's tunnel end is reached, and whose that is, if the host
	// knows it. nil: never.
	Neighbour func(netip.Addr) (netip.Addr, openflow.MAC, bool)
	// NeighbourBridge is the bridge that tunnels leave by.
	NeighbourBridge string
	// Offload has ovs-vswitchd give flows to network cards that take some, see Switch.Offloaded.
	Offload bool
	// ChecksWindows is set if the kernel's datapath treats TCP packets outside the window as invalid.
	ChecksWindows bool
	// RetryEvery is how long a lost connection waits before each attempt at the most; 0: a second. See retryAfter.
	RetryEvery time.Duration
	// EchoEvery is how long the database server may be silent until it is asked whether it is there; it is given
	// up after three times as long. 0: 5 s, which is also what OpenFlow connections have.
	EchoEvery time.Duration
}

type Switch struct {
	cfg      Config
	lifetime context.Context // ends with Close
	cancel   context.CancelFunc

	portMu        sync.Mutex                    // held while a port is told of
	reportedPorts map[string]datapath.PortEvent // what the caller knows of the ports that have a number
	attempt       int                           // the connection whose events count: what an older one says last is not told

	strangeOnce sync.Once // of Config.Strange

	mu  sync.Mutex
	of  *channel
	db  *database.Client
	ctl *unixctl.Client
	// version is that of ovs-vswitchd.
	version      unixctl.Version
	datapathType string // datapath_type
	// hasUnderlay is set if there is a bridge for the tunnels to leave by.
	hasUnderlay bool
	closed      bool
	// restored is the connection over which flow-restore-wait was cleared.
	restored *database.Client
}

var errNotConnected = errors.New("not connected to Open vSwitch")

// Connect connects to the bridge. A connection that is lost later is made again until Close.
func Connect(cfg Config) (*Switch, error) { return ConnectContext(context.Background(), cfg) }

// ConnectContext is Connect, with a context that ends the attempt; it is not used after that.
func ConnectContext(ctx context.Context, cfg Config) (*Switch, error) {
	s := &Switch{cfg: cfg, reportedPorts: map[string]datapath.PortEvent{}}
	s.lifetime, s.cancel = context.WithCancel(context.Background())
	if cfg.RetryEvery == 0 {
		s.cfg.RetryEvery = time.Second
	}
	if err := s.connect(ctx); err != nil {
		s.cancel()
		return nil, err
	}
	go s.reconnectLoop()
	return s, nil
}

// connect makes all three connections. The database comes last: it tells of ports, and while vswitchd is down every
// attempt fails. Ports that were told of before and are not there any more are told as gone.
func (s *Switch) connect(ctx context.Context) (err error) {
	ctl, err := dialControl(s.cfg.Control)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			ctl.Close()
		}
	}()
	of, err := dialOpenFlow(ctx, "unix", s.cfg.OpenFlow, func(m openflow.Message) {
		if in, ok := m.(*openflow.PacketIn); ok && s.cfg.PacketIn != nil {
			s.cfg.PacketIn(in)
		}
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			of.close(err)
		}
	}()
	s.portMu.Lock()
	s.attempt++
	attempt, before := s.attempt, slices.Collect(maps.Keys(s.reportedPorts))
	s.portMu.Unlock()
	db, err := database.Open(ctx, database.Config{
		Network: "unix", Address: s.cfg.Database, Bridge: s.cfg.Bridge, Before: before, EchoEvery: s.cfg.EchoEvery,
		Changed: func(e datapath.PortEvent) { s.portChanged(attempt, e) },
	})
	if err != nil {
		return err
	}
	version, err := ctl.Version()
	if err == nil && version.Before(3, 1) {
		err = fmt.Errorf("found Open vSwitch %d.%d, need 3.1 or later", version.Major, version.Minor)
	}
	if err == nil && s.cfg.Offload {
		err = turnOnOffload(db)
	}
	if err == nil && len(s.cfg.LearnedTables) > 0 {
		err = limitLearned(db, s.cfg.Bridge, s.cfg.LearnedTables, s.cfg.MostLearned)
	}
	if err != nil {
		db.Close()
		return err
	}
	datapathType := cmp.Or(db.DatapathType(), "system")
	if datapathType == "system" {
		enlargeMaskCache(ctl)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		db.Close()
		return errNotConnected
	}
	s.db = db
	s.of = of
	s.ctl = ctl
	s.hasUnderlay = db.HasBridge(s.cfg.NeighbourBridge)
	s.datapathType = datapathType
	s.version = version
	return nil
}

// portChanged tells the caller of a port, unless that is what it was told last: a new connection to the database
// brings all ports, and a caller that hears of one does work.
func (s *Switch) portChanged(attempt int, e datapath.PortEvent) {
	s.portMu.Lock()
	defer s.portMu.Unlock()
	before, known := s.reportedPorts[e.Name]
	if attempt != s.attempt || e == before || (e.OFPort == 0 && !known) {
		return
	}
	if e.OFPort == 0 {
		delete(s.reportedPorts, e.Name)
	} else {
		s.reportedPorts[e.Name] = e
	}
	if s.cfg.Port != nil {
		s.cfg.Post(func() { s.cfg.Port(e) })
	}
}

func dialControl(path string) (*unixctl.Client, error) {
	if prefix, ok := strings.CutSuffix(path, ".pid"); ok {
		data, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("process id of ovs-vswitchd: %w", err)
		}
		path = prefix + "." + strings.TrimSpace(string(data)) + ".ctl"
	}
	return unixctl.Dial(path)
}

// reconnectLoop makes lost connections again. Any of the three that is lost takes the others with it: what was under
// way is then not known, on any of them.
func (s *Switch) reconnectLoop() {
	for {
		of, db, ctl, err := s.conns()
		if err != nil {
			return // closed
		}
		select {
		case <-s.lifetime.Done():
		case <-of.done:
		case <-db.Done():
		case <-ctl.Done():
		}
		if s.lifetime.Err() != nil {
			return
		}
		s.closeConns()
		s.postDisconnectEvent(datapath.DisconnectEvent{})
		for lost := time.Now(); ; {
			select {
			case <-s.lifetime.Done():
				return
			case <-time.After(s.retryAfter(time.Since(lost))):
			}
			if s.connect(s.lifetime) == nil && s.reportReconnected() == nil {
				break
			}
			s.closeConns()
		}
	}
}

// reportReconnected finds out whether the switch was restarted, and tells of the connection.
func (s *Switch) reportReconnected() error {
	of, _, _, err := s.conns()
	if err != nil {
		return err
	}
	answer := make(chan error, 1)
	of.dumpTables(func(t Tables, err error) {
		if err == nil {
			s.postDisconnectEvent(datapath.DisconnectEvent{Connected: true, Restarted: !hasOurFlows(t)})
		}
		answer <- err
	})
	return <-answer
}

// retryAfter is how long to wait before the next attempt. Nothing is forwarded after a restart until this process is back,
// so it waits for a tenth of the time that the connection was away.
func (s *Switch) retryAfter(downtime time.Duration) time.Duration {
	return min(max(downtime/10, 5*time.Millisecond), s.cfg.RetryEvery)
}

func (s *Switch) postDisconnectEvent(e datapath.DisconnectEvent) {
	if s.cfg.Disconnect != nil {
		s.cfg.Post(func() { s.cfg.Disconnect(e) })
	}
}

// closeConns closes the connections.
func (s *Switch) closeConns() {
	s.mu.Lock()
	of := s.of
	db := s.db
	ctl := s.ctl
	s.of = nil
	s.db = nil
	s.ctl = nil
	s.mu.Unlock()
	if of != nil {
		of.close(errors.New("given up"))
		db.Close()
		ctl.Close()
	}
}

// Close ends the connections for good. No event is posted after it but those that are under way.
func (s *Switch) Close() {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return
	}
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.closeConns()
}

func (s *Switch) conns() (*channel, *database.Client, *unixctl.Client, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of == nil {
		return nil, nil, nil, errNotConnected
	}
	return s.of, s.db, s.ctl, nil
}

// Features implements datapath.Switch. The dummy datapath is the userspace one.
func (s *Switch) Features() datapath.Features {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.datapathType == "system" {
		return datapath.Features{Datapath: "system", Recirculates: s.cfg.Offload || s.cfg.ChecksWindows}
	}
	f := datapath.Features{Datapath: "netdev", KeepsPorts: s.version.KeepsPorts()}
	if link := s.cfg.NeighbourBridge; link != "" && !s.hasUnderlay {
		f.NoTunnels = "with the userspace datapath tunnels leave by bridges of Open vSwitch only, and " + link +
			", which has the node's address, is none"
	}
	return f
}

func (s *Switch) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	answer := func(r []datapath.OpResult) { s.cfg.Post(func() { done(r) }) }
	of, db, _, err := s.conns()
	if err != nil {
		answer(datapath.AllResults(len(ops), datapath.Unknown, err))
		return
	}
	switch stage {
	case datapath.StagePortAdd, datapath.StagePortDelete:
		db.Apply(ops, answer)
	case datapath.StageMeterAdd, datapath.StageMeterDelete:
		of.applyMeters(ops, answer)
	case datapath.StageBundle:
		of.applyBundle(ops, func(r []datapath.OpResult) {
			if slices.ContainsFunc(r, func(x datapath.OpResult) bool { return x.Outcome != datapath.Done }) {
				answer(r)
				return
			}
			s.endRestore(db, func() { answer(r) })
		})
	default:
		answer(datapath.AllResults(len(ops), datapath.Refused, fmt.Errorf("stage %s is not one of the switch", stage)))
	}
}

func (s *Switch) Dump(done func([]datapath.Object, error)) {
	of, db, _, err := s.conns()
	if err != nil {
		s.cfg.Post(func() { done(nil, err) })
		return
	}
	of.auditTables(s.cfg.LearnedTables, func(t Tables, err error) {
		if err != nil {
			s.cfg.Post(func() { done(nil, err) })
			return
		}
		// An agent may have ended between its bundle and what follows it: then there is nothing to write.
		if hasOurFlows(t) {
			s.endRestore(db, func() {})
		}
		objects := s.ownedObjects(t, db.Ports()) // not on the caller's loop, which has writes to make meanwhile
		s.cfg.Post(func() { done(objects, nil) })
	})
}

// ownedObjects returns the objects that are the caller's, sorted by key.
func (s *Switch) ownedObjects(t Tables, ports []*ovsdb.Port) []datapath.Object {
	var list []datapath.Object
	for _, r := range t.Rounds {
		list = append(list, r)
	}
	for _, f := range t.Flows {
		if openflow.OurCookie(f.Cookie()) && !slices.Contains(s.cfg.LearnedTables, f.Table()) {
			list = append(list, f)
		}
	}
	for _, g := range t.Groups {
		list = append(list, g)
	}
	for _, m := range t.Meters {
		list = append(list, m)
	}
	for _, p := range ports {
		if p.Ours() {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, func(a, b datapath.Object) int { return a.Key().Compare(b.Key()) })
	return list
}

// DumpAll returns everything on the bridge: learned flows and what is somebody else's as well.
func (s *Switch) DumpAll(done func(Tables, []*ovsdb.Port, error)) {
	of, db, _, err := s.conns()
	if err != nil {
		s.cfg.Post(func() { done(Tables{}, nil, err) })
		return
	}
	of.dumpTables(func(t Tables, err error) {
		ports := db.Ports()
		s.cfg.Post(func() { done(t, ports, err) })
	})
}

// DumpTables returns all flows, groups and meters of the bridge.
func (s *Switch) DumpTables(done func(Tables, error)) {
	s.DumpAll(func(t Tables, _ []*ovsdb.Port, err error) { done(t, err) })
}

// Ports returns the ports of the bridge, nil without a connection.
func (s *Switch) Ports() []*ovsdb.Port {
	_, db, _, err := s.conns()
	if err != nil {
		return nil
	}
	return db.Ports()
}

// SyncPorts has done called when ovs-vswitchd has taken in all that was written to the database before.
func (s *Switch) SyncPorts(done func(error)) {
	answer := func(err error) { s.cfg.Post(func() { done(err) }) }
	_, db, _, err := s.conns()
	if err != nil {
		answer(err)
		return
	}
	db.Sync(answer)
}

// DumpConntrack implements datapath.Switch. Entries that it cannot read are left out.
func (s *Switch) DumpConntrack(zones []uint16, done func([]datapath.ConntrackEntry, error)) {
	_, _, ctl, err := s.conns()
	if err != nil {
		s.cfg.Post(func() { done(nil, err) })
		return
	}
	go func() {
		var all []datapath.ConntrackEntry
		for _, z := range zones {
			entries, parseErr, err := ctl.DumpConntrack(z)
			if err != nil {
				s.cfg.Post(func() { done(nil, err) })
				return
			}
			if parseErr != nil && s.cfg.Strange != nil {
				s.strangeOnce.Do(func() { s.cfg.Strange(parseErr) })
			}
			all = append(all, entries...)
		}
		s.cfg.Post(func() { done(all, nil) })
	}()
}

// ResolveTunnel implements datapath.Switch: it tells OVS the Ethernet addresses that the host knows. A peer
// that the host does not know yet is an error.
func (s *Switch) ResolveTunnel(peers []netip.Addr, done func(error)) {
	_, _, ctl, err := s.conns()
	if err != nil {
		s.cfg.Post(func() { done(err) })
		return
	}
	go func() {
		var all error
		for _, a := range peers {
			hop := a
			mac := openflow.MAC{}
			known := false
			if s.cfg.Neighbour != nil {
				hop, mac, known = s.cfg.Neighbour(a)
			}
			if !known {
				all = errors.Join(all, fmt.Errorf("tunnel neighbour %s is not known to the host", a))
				continue
			}
			_, err := ctl.Call("tnl/neigh/set", s.cfg.NeighbourBridge, hop.String(), mac.String())
			all = errors.Join(all, err)
		}
		s.cfg.Post(func() { done(all) })
	}()
}

// PacketOut has the switch pass a frame through actions as if it came from inPort. It is an error if much is
// waiting already until the switch reads it.
func (s *Switch) PacketOut(inPort uint32, actions []openflow.Action, frame []byte) error {
	of, _, _, err := s.conns()
	if err != nil {
		return err
	}
	if n := of.out.Queued(); n > maxPacketOutBacklog {
		return fmt.Errorf("packet-out: %d bytes wait until the switch reads them", n)
	}
	xid := of.newXIDs(1)
	return of.send(func(b []byte) ([]byte, error) { return openflow.AppendPacketOut(b, xid, inPort, actions, frame) })
}

// Barrier has done called when the switch has done everything that was sent before, and the packet-ins that
// it had for us are here.
func (s *Switch) Barrier(done func(error)) {
	answer := func(err error) { s.cfg.Post(func() { done(err) }) }
	of, _, _, err := s.conns()
	if err != nil {
		answer(err)
		return
	}
	of.barrier(answer)
}

func addrPort(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, 0) }
