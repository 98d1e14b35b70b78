//go:build linux

// Package daemon assembles the production agent of a node. It connects the agent's loop to Open vSwitch, the kernel,
// the API server, the CNI socket, the gossip and the IP address management. Start reading at Run. Preflight checks a
// node's prerequisites, and Uninstall removes the agent's state from a node.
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

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/pipeline"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/linux"
	"towtank/datapath/ovs"
)

// Options configures Run, Preflight and Uninstall.
type Options struct {
	Node     string
	Settings *settings.File
	// Netns names the node's network namespace. If it is empty, the namespace of the process is used.
	Netns string
	// Bridge is the OVS bridge, which the agent does not create. Database, OpenFlow and Control are the paths of the
	// OVS sockets; see ovs.Config.
	Bridge, Database, OpenFlow, Control string
	// Socket is the unix socket for calls from the CNI plugin. StatusSocket is the unix socket for status requests (see
	// shell.Inspector), and may be empty to disable them.
	Socket, StatusSocket string
	// MetricsAddress is the TCP address for metrics and probes (see shell.ServeMetrics). An empty value disables them.
	MetricsAddress string
	// StateDir holds state that is invalid after a reboot, and so belongs under /run. AddressDir holds the allocations
	// of Pod addresses, and survives reboots.
	StateDir, AddressDir string
	// CNIConfDir is the container runtime's directory of CNI configurations. If it is set, the agent records Events
	// when the runtime does not use Towtank.
	CNIConfDir string
	// GossipPort is the port on which agents gossip. 0 disables gossip, and the agent treats only its own node as
	// alive.
	GossipPort uint16
	// GossipKey is a fixed gossip key, and GossipKeys is a directory of keys; see shell.MembersConfig.
	GossipKey  []byte
	GossipKeys string

	// APIServer is the address to which the API clients connect, if it is known as an IP address. The agent probes it
	// to tell whether the node has a network.
	APIServer netip.AddrPort

	Kube     kubernetes.Interface
	CRD      clientset.Interface
	Dynamic  dynamic.Interface // if nil, ClusterNetworkPolicies are not watched
	Recorder record.EventRecorder
	Log      klog.Logger
	// Wrap, if set, may replace the loop's interfaces to the outside (agent.Seams) and its event handler. Tests use it
	// to inject faults. Goroutines that Wrap starts must end with ctx.
	Wrap func(ctx context.Context, q *shell.Queue, s agent.Seams, handle func(any)) (agent.Seams, func(any))
	// Thresholds sets the agent's config.Thresholds. It is meant for tests.
	Thresholds config.Thresholds
	// Ready, if set, is called on the loop's goroutine once the initial ports, links and addresses have been read and
	// the CNI socket accepts calls.
	Ready func()
}

// retryInterval is how long the agent waits before it checks a missing prerequisite again.
const retryInterval = time.Second

// Run runs the agent until ctx ends, and then returns. The node's network configuration stays in place. With
// Settings.LeaveOnStop, however, the agent first releases the addresses that other nodes can take over, such as Egress
// IPs. It also does so if Open vSwitch is down.
//
// Run returns early with an error if the agent cannot start or must restart, for example because the node's address has
// changed. The caller should then start the agent again.
func Run(ctx context.Context, o Options) error {
	stopStartupProbes, err := serveStartupProbes(o.MetricsAddress)
	if err != nil {
		return err
	}
	defer stopStartupProbes()
	lacks := shell.NewLacks(o.Recorder, o.Node)
	if o.StateDir != "" {
		lacks.Dir = filepath.Join(o.StateDir, "warnings")
	}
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
	stopStartupProbes()
	closeServers, err := n.serve(ctx)
	if err != nil {
		return err
	}
	go func() {
		select {
		case <-n.q.Overflow():
			cancel(fmt.Errorf("event queue overflowed with %d events; restart needed to resync", shell.MaxQueued))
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

// node holds the agent's loop, with the drivers, clients and queue that connect it to a real node.
type node struct {
	o        Options
	q        *shell.Queue
	loop     *agent.Loop
	dispatch func(ev any)    // the loop's Handle, with its wrappers
	stop     func(err error) // makes Run return err
	// connections is nil during an uninstall. sharedSwitch is sw for use on other goroutines, and is nil until the
	// switch is connected.
	connections  *shell.Connections
	sharedSwitch atomic.Pointer[ovs.Switch]
	lacks        *shell.Lacks
	sw           *ovs.Switch

	maxLearnedFlows int // see ovs.Config
	kernel          *linux.Host
	localRoutes     []netip.Prefix          // from the last LocalRoutesEvent
	networks        datapath.NetworksEvent  // the last one
	wireGuard       datapath.WireGuardEvent // the last such event
	members         boundary.Members
	witnesses       *witnesses
	gateways        *gateways
	cluster         *shell.Cluster
	clock           *shell.Clock
	journal         *shell.Journal
	operations      operations
	running         chan struct{} // closed when the queue starts to run
	nodeVersion     uint64        // resource version of the Node that the configuration came from
	restarting      bool          // the agent stops only to start again, so it keeps its addresses
	// closers are called in reverse order by close.
	closers []func()
}

func (n *node) close() {
	for _, f := range slices.Backward(n.closers) {
		f()
	}
}

// handle passes an event to the loop. It runs on the queue, which starts only after assemble has set n.dispatch.
func (n *node) handle(ev any) { n.dispatch(ev) }

// postSynced tells the loop that it has received the initial state of the node's ports, links or addresses. Each
// argument names one of these, such as state.Ports, and results in one SyncedEvent.
func (n *node) postSynced(facts ...string) {
	n.q.Post(func() {
		for _, f := range facts {
			n.handle(boundary.SyncedEvent{Kind: f})
		}
	})
}

// assemble creates the agent's loop, and connects it to the switch, the kernel, the API server and the other agents. It
// then starts the API watches that feed the loop.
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
	seams.KubeProxy = n.kernel.KubeProxy()
	seams.WatchRouter = n.routerWatcher(ctx)
	seams.ScanConntrack = n.scanConntrack
	switch gossip := n.members.(type) {
	case *singleNodeMembers:
		seams.Claim = gossip.Claim
	case *shell.Members:
		seams.SetReadiness = gossip.SetReadiness
		seams.SendHandover = gossip.SendHandover
		seams.Connections = n.kernel
		seams.Rejoin = gossip.Rejoin
		seams.Claim = gossip.Claim
	}
	if cfg.HasPolicies() {
		seams.WatchPeers = n.cluster.WatchPolicies(ctx, n.o.Dynamic)
	}
	if n.o.Settings.WatchByNamespace {
		seams.WatchPeersIn = func(namespaces []string) { n.cluster.WatchPeersIn(ctx, namespaces) }
	}
	n.dispatch = func(ev any) { n.loop.Handle(ev) }
	if n.o.Wrap != nil {
		seams, n.dispatch = n.o.Wrap(ctx, n.q, seams, n.dispatch)
	}
	n.operations.track(&seams)
	seams.Switch, seams.Host = n.journal.Switch(seams.Switch), n.journal.Host(seams.Host)
	seams.Cluster, seams.IPAM = n.journal.Cluster(seams.Cluster), n.journal.IPAM(seams.IPAM)
	var calls cniWatchdog
	if n.o.CNIConfDir != "" {
		go calls.report(ctx, n.lacks)
	}
	gossip := newGossipWatchdog(cfg)
	go gossip.report(ctx, n.lacks)
	loop := n.restartOnChange(cfg, n.dispatch)
	n.dispatch = func(ev any) {
		calls.observe(ev)
		gossip.observe(ev)
		n.witnesses.observe(ev)
		n.gateways.observe(ev)
		loop(ev)
	}
	n.loop, err = agent.New(cfg, seams)
	if err != nil {
		return err
	}
	return n.cluster.WatchAgent(ctx, n.o.Node, cfg.ByGroup())
}

// serve starts the servers for status, metrics and CNI calls, and with ProxyAll the kube-proxy health endpoint.
func (n *node) serve(ctx context.Context) (closeServers func() error, err error) {
	inspector := &shell.Inspector{
		Node: n.o.Node, Queue: n.q, Subject: n.loop, Cluster: n.cluster, Clock: n.clock, Journal: n.journal,
		Refused: n.connections.Inbox.Refused, Drops: n.connections.Drops, Connections: n.connections,
		Snapshot: http.HandlerFunc(n.serveSnapshot), NATUsage: &shell.NATUsage{Read: n.kernel.NATUsage},
		Operations: n.operations.count,
	}
	if sw := n.sharedSwitch.Load(); sw != nil && n.o.Settings.HardwareOffload {
		inspector.Offloaded = sw.Offloaded
	}
	// Start the status server first, so that it is available to any client that sees the CNI socket.
	closeInspector, err := inspector.Serve(n.o.StatusSocket, n.o.MetricsAddress, shell.AgentMetrics)
	if err != nil {
		return nil, err
	}
	if n.o.Settings.ReplacesKubeProxy() {
		go inspector.ServeProxyHealth(ctx, shell.ProxyHealthAddress, 10*time.Second, n.o.Log)
		if !n.o.Settings.RemoveKubeProxyRules {
			go reportKubeProxy(ctx, n.listTables, n.lacks, n.o.Log)
		}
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

// unlessCancelled returns err, unless ctx has ended. In that case it returns nil, because the error is only a result of
// the shutdown.
func unlessCancelled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// waitToRetry sleeps for retryInterval. It returns false if ctx ends first.
func waitToRetry(ctx context.Context) bool { return sleep(ctx, retryInterval) }

// sleep waits for the given duration and returns true. It returns false as soon as ctx ends.
func sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(length):
		return true
	}
}

func secureRandom() uint32 {
	var b [4]byte
	_, _ = rand.Read(b[:]) // it never fails
	return binary.BigEndian.Uint32(b[:])
}
