// Package ovs implements datapath.Switch for a real Open vSwitch. For each bridge it keeps one OpenFlow connection, one
// database connection, and one connection to the control socket. It runs no ovs-* program. Start reading at Connect and
// Switch.Apply.
//
//	caller's loop ──Apply──▶ Switch ──bundle──▶ channel (OpenFlow 1.5) ──▶ ovs-vswitchd
//	      ▲                    ├─────ports───▶ database.Client (RFC 7047) ──▶ ovsdb-server
//	      └─────── Post ◀──────┴─────dump────▶ unixctl.Client
//
// The package runs its own goroutines. Results and events reach the caller's loop only through Config.Post.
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
	"towtank/datapath/modes"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
	"towtank/datapath/ovsdb/database"
	"towtank/datapath/unixctl"
)

// Config configures a Switch: the sockets of the bridge, and the callbacks for its events.
type Config struct {
	Bridge   string
	Database string // path of ovsdb-server's socket
	OpenFlow string // path of the bridge's management socket, RUNDIR/BRIDGE.mgmt
	// Control is the path of ovs-vswitchd's control socket. If it ends in ".pid", it is the pid file instead, and the
	// socket's name, which changes with every start, is derived from the pid.
	Control string

	// Post runs a function in the caller's loop. Required.
	Post func(func())
	// Port, Disconnect and PacketIn receive events, and may be nil. Port and Disconnect are called through Post.
	// PacketIn is called directly on the reading goroutine, so that rejecting packets does not involve the loop.
	Port       func(datapath.PortEvent)
	Disconnect func(datapath.DisconnectEvent)
	PacketIn   func(*openflow.PacketIn)

	// Known, if not nil, returns the object that the caller believes to be on the switch under a key, or nil. A dump
	// then contains that object instead of an equal copy, which saves memory. Known is called through Post.
	Known func(datapath.Key) datapath.Object

	// Strange, if not nil, is called once, for the first conntrack entry that cannot be parsed and is skipped. It
	// is not called through Post.
	Strange func(error)

	// LearnedTables lists the tables that hold only learned flows. Dump omits them.
	LearnedTables []uint8
	// MostLearned is the maximum number of flows in each of LearnedTables; 0 means no limit. See limitLearned.
	MostLearned int
	// Neighbour returns the IP and MAC address of the next hop towards a tunnel peer, or false if the host does not
	// know them. If Neighbour is nil, no next hop is known.
	Neighbour func(netip.Addr) (netip.Addr, openflow.MAC, bool)
	// NeighbourBridge is the bridge through which tunnel traffic leaves the node.
	NeighbourBridge string
	// Offload makes ovs-vswitchd offload flows to network cards that support it. See Switch.Offloaded.
	Offload bool
	// ChecksWindows is set if the kernel's datapath treats TCP packets outside the window as invalid.
	ChecksWindows bool
	// RetryEvery is the longest delay between attempts to reconnect; 0 means a second. See retryAfter.
	RetryEvery time.Duration
	// EchoEvery is how long the database server may be silent before it is sent an echo request. The connection is
	// closed after three times as long. 0 means 5 s, the interval that OpenFlow connections use.
	EchoEvery time.Duration
}

// Switch implements datapath.Switch for one bridge of a running Open vSwitch. It reconnects automatically.
type Switch struct {
	cfg      Config
	lifetime context.Context // ends with Close
	cancel   context.CancelFunc

	portMu        sync.Mutex                    // held while a port event is posted
	reportedPorts map[string]datapath.PortEvent // the last event for each port that has a number
	attempt       int                           // the current connection; port events of older ones are dropped

	strangeOnce sync.Once // limits Config.Strange to one call

	mu  sync.Mutex
	of  *channel
	db  *database.Client
	ctl *unixctl.Client
	// version is the version of ovs-vswitchd.
	version      unixctl.Version
	datapathType string // datapath_type
	// hasUnderlay is set if Config.NeighbourBridge exists.
	hasUnderlay bool
	closed      bool
	// restored is the connection over which flow-restore-wait was cleared.
	restored *database.Client
}

var errNotConnected = errors.New("not connected to Open vSwitch")

// Connect connects to the bridge. If the connection is lost later, the Switch reconnects until Close is called. ctx can
// cancel only the first attempt.
func Connect(ctx context.Context, cfg Config) (*Switch, error) {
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

// connect opens the control, OpenFlow and database connections, and configures Open vSwitch. Ports that were reported
// over an earlier connection and no longer exist are reported as removed.
//
// The database is opened last, because opening it emits port events. While ovs-vswitchd is down, each attempt then
// fails before it emits any.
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
	of.onDumped = func(replies []openflow.Message) error { return s.reuseKnown(replies, of.done) }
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
	datapathType := cmp.Or(db.DatapathType(), modes.KernelDatapath)
	if datapathType == modes.KernelDatapath {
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

// portChanged posts the port event e to Config.Port. The attemptNumber identifies the database connection that produced
// the event. Events from any connection but the latest are dropped.
//
// An event that repeats the port's last reported state is dropped too. A new database connection reports all ports
// again, and each event would cause work for the agent.
func (s *Switch) portChanged(attemptNumber int, e datapath.PortEvent) {
	s.portMu.Lock()
	defer s.portMu.Unlock()
	before, known := s.reportedPorts[e.Name]
	unchanged := e == before || (e.OFPort == 0 && !known)
	if attemptNumber != s.attempt || unchanged {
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
	socket, err := controlSocket(path)
	if err != nil {
		return nil, err
	}
	return unixctl.Dial(socket)
}

// controlSocket returns the path of the control socket for the given value of Config.Control.
func controlSocket(path string) (string, error) {
	if prefix, ok := strings.CutSuffix(path, ".pid"); ok {
		data, err := os.ReadFile(path)
		if err != nil {
			return "", fmt.Errorf("process id of ovs-vswitchd: %w", err)
		}
		path = prefix + "." + strings.TrimSpace(string(data)) + ".ctl"
	}
	return path, nil
}

// reconnectLoop reconnects after each lost connection, until Close is called. If the OpenFlow, database or control
// connection is lost, the loop closes the other two as well. Requests in flight on any of the three then have an
// unknown outcome.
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

// reportReconnected dumps the flows to detect whether the switch has restarted, and then posts a DisconnectEvent with
// Connected set.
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

// retryAfter returns the delay before the next attempt to connect. The delay is a tenth of the downtime so far, but at
// least 5 ms and at most Config.RetryEvery. It starts short because a restarted switch forwards nothing until the agent
// has reconnected.
func (s *Switch) retryAfter(downtime time.Duration) time.Duration {
	return min(max(downtime/10, 5*time.Millisecond), s.cfg.RetryEvery)
}

func (s *Switch) postDisconnectEvent(e datapath.DisconnectEvent) {
	if s.cfg.Disconnect != nil {
		s.cfg.Post(func() { s.cfg.Disconnect(e) })
	}
}

// closeConns closes the OpenFlow, database and control connections, if they are open.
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

// Close closes the connections and stops reconnecting. Only events that are already in progress are posted afterwards.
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

// Features implements datapath.Switch. It reports the dummy datapath as "netdev".
func (s *Switch) Features() datapath.Features {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.datapathType == modes.KernelDatapath {
		return datapath.Features{Datapath: modes.KernelDatapath, Recirculates: s.cfg.Offload || s.cfg.ChecksWindows}
	}
	f := datapath.Features{Datapath: modes.UserspaceDatapath, KeepsPorts: s.version.KeepsPorts()}
	if link := s.cfg.NeighbourBridge; link != "" && !s.hasUnderlay {
		f.NoTunnels = "the userspace datapath sends tunnel traffic only through Open vSwitch bridges, and " + link +
			", which has the node's address, is not an OVS bridge"
	}
	return f
}

// Apply implements datapath.Switch. It writes the ports, meters or bundle of one stage, and passes the results to done.
// If the Switch is not connected, every op has the outcome Unknown.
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

// Dump implements datapath.Switch. It reads Towtank's flows and ports, and all groups and meters, and passes them to
// done. The result omits learned flows, and has an openflow.Round for each run of Antrea's agent that left flows.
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
		// The previous agent may have died between its bundle and endRestore. This agent then has no bundle to write,
		// so the setting must be cleared here.
		if hasOurFlows(t) {
			s.endRestore(db, func() {})
		}
		objects := s.ownedObjects(t, db.Ports()) // outside the caller's loop, to avoid delaying its writes
		s.cfg.Post(func() { done(objects, nil) })
	})
}

// ownedObjects returns the objects that Dump reports, sorted by key. These are Towtank's ports, Towtank's flows outside
// Config.LearnedTables, and all groups and meters. There is also one openflow.Round for each run of Antrea's agent that
// left flows on the bridge.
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

// DumpAll reads all flows, groups, meters and ports of the bridge, and passes them to the callback done. Unlike Dump,
// it includes learned flows and the objects of other programs.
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

// DumpTables reads all flows, groups and meters of the bridge, and passes them to the callback done.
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

// SyncPorts calls done when ovs-vswitchd has applied all earlier writes to the database.
func (s *Switch) SyncPorts(done func(error)) {
	answer := func(err error) { s.cfg.Post(func() { done(err) }) }
	_, db, _, err := s.conns()
	if err != nil {
		answer(err)
		return
	}
	db.Sync(answer)
}

// DumpConntrack implements datapath.Switch. It skips entries that it cannot parse.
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

// ResolveTunnel implements datapath.Switch. It looks up the next hop of each tunnel peer with Config.Neighbour, and
// stores the hop's MAC address in the tunnel neighbour cache of OVS. The error passed to done lists each peer whose
// next hop is not known yet.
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

// PacketOut makes the switch apply the actions to an Ethernet frame, as if the frame had arrived on the port inPort. It
// returns an error if more than 1 MiB is already queued for the switch.
func (s *Switch) PacketOut(inPort uint32, actions []openflow.Action, frame []byte) error {
	of, _, _, err := s.conns()
	if err != nil {
		return err
	}
	if n := of.out.Queued(); n > maxPacketOutBacklog {
		return fmt.Errorf("packet-out: the switch has a backlog of %d unread bytes", n)
	}
	xid := of.newXIDs(1)
	return of.send(func(b []byte) ([]byte, error) { return openflow.AppendPacketOut(b, xid, inPort, actions, frame) })
}

// Barrier calls done when the switch has processed all earlier OpenFlow messages. By then, the packet-ins that the
// switch had already queued have been received.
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
