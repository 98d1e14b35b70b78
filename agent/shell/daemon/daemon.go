//go:build linux

// Package daemon puts the production agent of a node together: the loop, Open vSwitch, the kernel, the API
// server, the CNI socket, membership and address management.
package daemon

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/shell"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/linux"
	"towtank/datapath/ovs"
)

// Options say where the agent finds what it needs.
type Options struct {
	Node     string
	Settings *Settings
	// Netns is the node's network namespace, "" for the one of the process.
	Netns string
	// Bridge exists already. Database, OpenFlow and Control are paths of sockets, see ovs.Config.
	Bridge, Database, OpenFlow, Control string
	// Socket is where the CNI plugin calls. StatusSocket is where the agent answers questions about itself
	// (shell.Inspector); "": nowhere.
	Socket, StatusSocket string
	// MetricsAddress is the TCP address of the metrics and probes (shell.ServeMetrics); "": nowhere.
	MetricsAddress string
	// StateDir is below /run: its contents are of no use after a boot. AddressDir outlives boots.
	StateDir, AddressDir string
	// CNIConfDir is where the container runtime finds network configurations; "": nobody looks whether ours is used.
	CNIConfDir string
	// GossipPort of the membership; 0: none, this node alone is alive.
	GossipPort uint16
	// GossipKey is its key, GossipKeys the directory with its keys (shell.MembersConfig).
	GossipKey  []byte
	GossipKeys string

	// APIServer is where the clients connect to, if that is known as an IP address.
	APIServer netip.AddrPort

	Kube     kubernetes.Interface
	CRD      clientset.Interface
	Dynamic  dynamic.Interface // nil: there are no ClusterNetworkPolicies
	Recorder record.EventRecorder
	Log      klog.Logger
	// Wrap, if set, puts something between the loop and its seams, and between events and the loop: tests have effects
	// fail there. What it starts ends with ctx.
	Wrap func(ctx context.Context, q *shell.Queue, s agent.Seams, handle func(any)) (agent.Seams, func(any))
	// Thresholds are for tests, like Wrap.
	Thresholds config.Thresholds
	// Ready is called once what was on the node has been read and calls are taken. nil: nobody hears.
	Ready func()
}

// retryInterval is how often the start tries again to get what is not there yet.
const retryInterval = time.Second

// Run runs the agent until ctx ends; what is on the node stays as it is, but for what others take over if it leaves. It
// returns nil if ctx ended it. After any other error, such as a change of the node's address, call it again.
func Run(ctx context.Context, o Options) error {
	lacks := shell.NewLacks(o.Recorder, o.Node)
	if o.CNIConfDir != "" {
		go reportCNIConfigProblems(ctx, o, lacks)
	}
	if err := awaitKernel(ctx, o, lacks, checkKernel); err != nil {
		return unlessCancelled(ctx, err)
	}
	cfg, nodeVersion, err := nodeConfig(ctx, o, lacks)
	if err != nil {
		return unlessCancelled(ctx, err)
	}
	parent := ctx
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(parent))
	defer cancel(nil)

	n := &node{o: o, q: shell.NewQueue(), maxLearnedFlows: pipeline.MostLearned, lacks: lacks, stop: cancel,
		running: make(chan struct{}), nodeVersion: nodeVersion}
	loop := func() *agent.Loop { return n.loop }
	n.connections = shell.NewConnections(n.q, loop)
	n.connections.Drops = shell.NewDrops(n.q, loop)
	n.connections.Inbox.Encryption = cfg.Encryption
	defer n.close()
	defer context.AfterFunc(parent, func() {
		n.leave()
		cancel(context.Canceled)
	})()
	n.q.Post(func() { n.loop.Start() })
	if err := n.open(ctx, cfg.Uplink); err != nil {
		return unlessCancelled(ctx, err)
	}
	tuneConntrack(o)
	cfg.UsePorts(n.sw.Ports())
	if err := n.startMembership(cfg); err != nil {
		return err
	}
	go n.witnesses.watchRouters(ctx)
	if err := n.assemble(ctx, cfg); err != nil {
		return err
	}
	closeServers, err := n.serve(ctx)
	if err != nil {
		return err
	}
	go func() {
		select {
		case <-n.q.Overflow():
			cancel(fmt.Errorf("%d events wait: start again from what is there", shell.MaxQueued))
		case <-ctx.Done():
		}
	}()
	go n.connections.CountLosses(ctx, n.sw.MeterCounts)
	if cfg.FlowLog == config.FlowLogAll || cfg.FlowLog == config.FlowLogDropped {
		go n.connections.Log(ctx, os.Stdout, cfg.FlowLog == config.FlowLogAll)
	}
	if o.Ready != nil {
		n.q.Post(o.Ready)
	}
	close(n.running)
	n.q.Run(ctx)
	n.loop.Stop()
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		err = cause
	}
	return errors.Join(err, closeServers())
}

// node is the loop with what is around it.
type node struct {
	o        Options
	q        *shell.Queue
	loop     *agent.Loop
	dispatch func(ev any)    // the loop's Handle, or what is between
	stop     func(err error) // ends the process
	// connections is nil during an uninstall. outlet is sw for other goroutines, and nil until that is connected.
	connections  *shell.Connections
	sharedSwitch atomic.Pointer[ovs.Switch]
	lacks        *shell.Lacks
	sw           *ovs.Switch

	maxLearnedFlows int // see ovs.Config
	kernel          *linux.Host
	localRoutes     []netip.Prefix          // as the loop was told last
	wireGuard       datapath.WireGuardEvent // the same
	members         boundary.Members
	witnesses       *witnesses
	cluster         *shell.Cluster
	clock           *shell.Clock
	journal         *shell.Journal
	running         chan struct{} // closed when the queue runs
	nodeVersion     uint64        // of the Node from which the configuration comes
	restarting      bool          // the agent stops only to start again, so it keeps its addresses
	// closers are called in the opposite order.
	closers []func()
}

func (n *node) close() {
	for _, f := range slices.Backward(n.closers) {
		f()
	}
}

// leaveTimeout is how long an agent that leaves has to give up what others take over.
const leaveTimeout = 2 * time.Second

// leave tells the others that this node goes, if the settings say so, and waits until it has given up what they take
// over: two nodes with one Egress IP would both answer for it.
func (n *node) leave() {
	select {
	case <-n.running:
	default:
		return // it has not begun
	}
	if !n.o.Settings.LeaveOnStop {
		return
	}
	n.members.Leave()
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	n.q.Do(ctx, func() { n.dispatch(n.loop.Leaving()) })
	// Sleep and ask again: the node says only by its events that an address is gone, and the loop alone hears those.
	for left := false; ctx.Err() == nil && !left; time.Sleep(5 * time.Millisecond) {
		n.q.Do(ctx, func() { left = n.loop.Left() })
	}
}

// handle hands an event to the loop. It runs on the queue, which is run when the loop is there.
func (n *node) handle(ev any) { n.dispatch(ev) }

// postSynced tells the loop that what there was of kinds of facts at the start has been told.
func (n *node) postSynced(facts ...string) {
	n.q.Post(func() {
		for _, f := range facts {
			n.handle(boundary.SyncedEvent{Kind: f})
		}
	})
}

// open connects to Open vSwitch and the kernel.
func (n *node) open(ctx context.Context, uplink string) (err error) {
	if err := n.openSwitch(ctx, uplink); err != nil {
		return err
	}
	err = awaitKernel(ctx, n.o, n.lacks, func() error { return checkDatapath(n.o.Settings, n.sw.Features()) })
	if err != nil {
		return err
	}
	// The kernel's lists may have gaps for as long as links come and go, as when many Pods start.
	for {
		if err := n.openKernel(); !errors.Is(err, netlink.ErrDumpInterrupted) || !waitToRetry(ctx) {
			return err
		}
	}
}

func (n *node) openSwitch(ctx context.Context, uplink string) (err error) {
	if n.sw, err = n.connect(ctx, uplink); err != nil {
		return err
	}
	n.closers = append(n.closers, n.sw.Close)
	n.postSynced(tables.FactPorts)
	return nil
}

func (n *node) openKernel() (err error) {
	n.kernel, err = linux.Open(linux.Config{
		Netns: n.o.Netns, StateFile: filepath.Join(n.o.StateDir, "state.json"), Post: n.q.Post,
		Address: func(e datapath.AddressEvent) { n.handle(e) }, Link: func(e datapath.LinkEvent) { n.handle(e) },
		Gone: func(e datapath.GoneEvent) { n.handle(e) },
		WireGuard: func(e datapath.WireGuardEvent) {
			n.wireGuard = e
			n.handle(e)
		},
		LocalRoutes: func(e datapath.LocalRoutesEvent) { n.localRoutes = e.Dsts; n.handle(e) },
		Foreign: func(what string) {
			n.o.Log.Info("An ipset has a name of ours and is not ours: it is left alone", "ipset", what)
		},
	})
	if err != nil {
		return err
	}
	n.closers = append(n.closers, n.kernel.Close)
	n.postSynced(tables.FactLinks, tables.FactAddresses)
	return nil
}

// startMembership joins the other nodes.
func (n *node) startMembership(cfg *config.Config) (err error) {
	cfg.GossipPort = n.o.GossipPort
	n.witnesses = newWitnesses(n.o, cfg)
	var closeMembers func()
	if n.members, closeMembers, err = n.newMembers(cfg); err != nil {
		return err
	}
	n.closers = append(n.closers, closeMembers, func() {
		if n.o.Settings.LeaveOnStop && !n.restarting {
			n.members.Leave()
		}
	})
	return nil
}

// assemble makes the loop, and has it told of the objects of the API.
func (n *node) assemble(ctx context.Context, cfg *config.Config) (err error) {
	n.cluster, n.clock = shell.NewCluster(n.q, n.o.Kube, n.o.CRD, n.o.Recorder, n.handle, n.o.Log), shell.NewClock(n.q)
	n.cluster.Lacks = n.lacks
	n.journal = shell.NewJournal(func(unit string) []string { return n.loop.About(unit) })
	seams := agent.Seams{
		Switch: hostFlushSwitch{n.sw, n.kernel}, Host: n.kernel, Cluster: n.cluster,
		IPAM: shell.NewIPAM(n.q, n.o.AddressDir, cfg.PodCIDRs), Members: n.members, Clock: n.clock,
		Post: n.q.Post, Log: n.o.Log, AntreaProtections: n.antreaProtections(ctx, cfg),
		PacketOut: n.packetOut, Random: secureRandom,
	}
	if gossip, ok := n.members.(*shell.Members); ok {
		seams.SetReadiness = gossip.SetReadiness
		seams.SendHandover = gossip.SendHandover
		seams.Connections = n.kernel
		seams.Rejoin = gossip.Rejoin
		seams.Claim = gossip.Claim
	}
	if cfg.HasPolicies() {
		seams.WatchPeers = n.cluster.WatchPolicies(ctx, n.o.Dynamic)
	}
	n.dispatch = func(ev any) { n.loop.Handle(ev) }
	if n.o.Wrap != nil {
		seams, n.dispatch = n.o.Wrap(ctx, n.q, seams, n.dispatch)
	}
	seams.Switch, seams.Host = n.journal.Switch(seams.Switch), n.journal.Host(seams.Host)
	seams.Cluster, seams.IPAM = n.journal.Cluster(seams.Cluster), n.journal.IPAM(seams.IPAM)
	var calls cniWatchdog
	if n.o.CNIConfDir != "" {
		go calls.report(ctx, n.lacks)
	}
	loop := n.restartOnChange(cfg, n.dispatch)
	n.dispatch = func(ev any) {
		calls.observe(ev)
		n.witnesses.observe(ev)
		loop(ev)
	}
	n.loop, err = agent.New(cfg, seams)
	if err != nil {
		return err
	}
	return n.cluster.WatchAgent(ctx, n.o.Node, cfg.ByGroup())
}

// serve takes calls of the CNI plugin, and questions.
func (n *node) serve(ctx context.Context) (closeServers func() error, err error) {
	inspector := &shell.Inspector{
		Node: n.o.Node, Queue: n.q, Subject: n.loop, Cluster: n.cluster, Clock: n.clock, Journal: n.journal,
		Refused: n.connections.Inbox.Refused, Drops: n.connections.Drops, Connections: n.connections,
		Snapshot: http.HandlerFunc(n.serveSnapshot), NATUsage: &shell.NATUsage{Read: n.kernel.NATUsage},
	}
	if sw := n.sharedSwitch.Load(); sw != nil && n.o.Settings.HardwareOffload {
		inspector.Offloaded = sw.Offloaded
	}
	// Questions first: whoever sees that calls are taken may ask.
	closeInspector, err := inspector.Serve(n.o.StatusSocket, n.o.MetricsAddress, shell.AgentMetrics)
	if err != nil {
		return nil, err
	}
	if n.o.Settings.ProxyAll {
		go inspector.ServeProxyHealth(ctx, shell.ProxyHealthAddress, 10*time.Second, n.o.Log)
		go reportKubeProxy(ctx, n.listTables, n.lacks, n.o.Log)
	}
	requests, err := shell.ServeRequests(n.q, n.o.Socket, func(ev any) {
		if req, ok := ev.(*boundary.CNIRequest); ok {
			n.journal.Call(req)
		}
		n.handle(ev)
	})
	if err != nil {
		return nil, errors.Join(err, closeInspector())
	}
	return func() error { return errors.Join(requests.Close(), closeInspector()) }, nil
}

// unlessCancelled returns nil if the context ended: then an error is only how that shows.
func unlessCancelled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// waitToRetry waits before the next try; it returns false if ctx ends first.
func waitToRetry(ctx context.Context) bool { return sleep(ctx, retryInterval) }

// sleep returns false if ctx ends before the time has passed.
func sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(length):
		return true
	}
}

// connect connects to Open vSwitch, as soon as it is there.
func (n *node) connect(ctx context.Context, uplink string) (*ovs.Switch, error) {
	o := &n.o
	lastError := ""
	for {
		sw, err := ovs.ConnectContext(ctx, ovs.Config{
			Bridge: o.Bridge, Database: o.Database, OpenFlow: o.OpenFlow, Control: o.Control, Post: n.q.Post,
			Offload: o.Settings.HardwareOffload, ChecksWindows: kernelChecksTCPWindows(),
			Port:       func(e datapath.PortEvent) { n.handle(e) },
			Disconnect: func(e datapath.DisconnectEvent) { n.handle(e) },
			PacketIn:   n.packetIn,
			Strange: func(err error) {
				o.Log.Error(err, "Entries of conntrack are not understood: connections of UDP and SCTP among them "+
					"are not flushed")
			},
			LearnedTables: []uint8{pipeline.TableAffinity}, MostLearned: n.maxLearnedFlows,
			// The device of the node's address is the local port of the bridge that tunnels leave by, of the same name.
			Neighbour: (&neighbourResolver{ns: o.Netns, uplink: uplink}).find, NeighbourBridge: uplink,
		})
		if err == nil {
			n.sharedSwitch.Store(sw)
			return sw, nil
		}
		if err.Error() != lastError { // once, and not with every try
			o.Log.Error(err, "Waiting for Open vSwitch", "bridge", o.Bridge)
			lastError = err.Error()
		}
		n.lacks.Say("OpenVSwitchMissing", "Open vSwitch does not answer, or has no bridge "+o.Bridge+": "+err.Error())
		if !waitToRetry(ctx) {
			return nil, err
		}
	}
}

func secureRandom() uint32 {
	var b [4]byte
	_, _ = rand.Read(b[:]) // it never fails
	return binary.BigEndian.Uint32(b[:])
}

// newMembers joins the others; end stops the gossip without telling them.
func (n *node) newMembers(cfg *config.Config) (m boundary.Members, end func(), err error) {
	o := n.o
	q := n.q
	handle := n.handle
	if o.GossipPort == 0 {
		return singleNodeMembers(func() {
			q.Post(func() {
				handle(boundary.MembersEvent{Alive: []string{o.Node},
					Joined: true})
			})
		}), func() {}, nil
	}
	addr, ok := cfg.Transport(false)
	if !ok {
		addr, _ = cfg.Transport(true)
	}
	timeout, rejoin, err := o.Settings.file().Members()
	if err != nil {
		return nil, nil, err
	}
	list, err := shell.NewMembers(q, shell.MembersConfig{
		Node: o.Node, Bind: netip.AddrPortFrom(addr, o.GossipPort), Key: o.GossipKey, Keys: o.GossipKeys,
		Timeout: timeout, Rejoin: rejoin, Readiness: boundary.Recovering, Witness: n.witnesses.probe,
	}, handle, o.Log)
	if err != nil {
		return nil, nil, err
	}
	return list, func() { list.Close() }, nil
}

// singleNodeMembers is the membership of a node without others: it posts that this node is alive.
type singleNodeMembers func()

func (postEvent singleNodeMembers) SetPeers(map[string]netip.Addr) { postEvent() }

func (singleNodeMembers) Leave() {}

func netlinkHandle(ns string) (*netlink.Handle, error) {
	if ns == "" {
		return netlink.NewHandle(unix.NETLINK_ROUTE)
	}
	h, err := netns.GetFromName(ns)
	if err != nil {
		return nil, fmt.Errorf("network namespace %s: %w", ns, err)
	}
	defer func() { _ = h.Close() }()
	return netlink.NewHandleAt(h, unix.NETLINK_ROUTE)
}
