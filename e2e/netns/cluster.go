//go:build linux

// Package netns runs scenarios on real nodes. Each node is a network namespace with its own Open vSwitch, and runs the
// production agent as a separate process. The agents connect to an API server that serves the simulator's model of
// Kubernetes. The switches use the userspace datapath, unless TOWTANK_DATAPATH=system selects the kernel's.
//
// Start reading at Run in run.go. steps.go maps each scenario step to the function that executes it.
//
//	towtank run ──▶ cluster ──Do──▶ e2e/apiserver ◀──HTTPS── towtank-agent n1, n2, …   towtank-controller
//	                  │  kubelet ──exec──▶ towtank-cni ──unix──▶    │
//	                  │                                             ▼ OpenFlow, OVSDB, rtnetlink, iptables
//	                  │    ┌ namespace n1 ─────────────────────────────────────────┐   ┌ namespace of a Pod ┐
//	                  │    │ eth0 (bridge; node's address) ── phy0    br-int ── … ─┼───┼ eth0               │
//	                  │    └───────────────────────────────────┼───────────────────┘   │ towtank-peer       │
//	                  │    ┌ namespace of the fabric ──────────┼──────┐                └────────────────────┘
//	                  │    │ bridge; nft: partitions, loss ── ports   │
//	                  │    └───────────────────────────────────┼──────┘
//	                  └──stdin/stdout──▶ towtank-peer in external hosts, nodes, Pods
package netns

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/e2e/apiserver"
	"towtank/e2e/machine/fabric"
	"towtank/e2e/machine/link"
	"towtank/e2e/machine/space"
	"towtank/e2e/traffic"
	"towtank/lib/cleanup"
	"towtank/lib/cleanup/marker"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// cluster is the set of real nodes on which one scenario runs. It implements runner.Tank. It owns the API server,
// all nodes and external hosts, and the Ethernet segment (the fabric) that connects them.
type cluster struct {
	opts          lang.Options
	reference     *reference.Options // opts, for the reference model
	programs      *programs
	prefix        string // name prefix of the cluster's network namespaces
	dir           string
	restartSeed   int // differs between files and seeds; selects the node for checkRestart
	began         time.Time
	api           *apiserver.Server
	fabric        *fabric.Fabric
	management    *fabric.Fabric // the network with the InternalIPs; nil without the option transportInterface
	wire          *wireChecker
	egressSources *egressSources
	invariants    *invariant.Judge
	containers    *containers
	// machines is replaced as a whole, because nodes join and leave while other goroutines read it. See nodes.
	machines atomic.Pointer[[]*machine]
	// kubeletAtSettle is the value of containers.activity when the cluster last settled.
	kubeletAtSettle atomic.Uint64
	// nextTimer is when the first timer of an agent or the controller is due that the last settle did not wait for. It
	// is nil if there was none.
	nextTimer atomic.Pointer[time.Time]
	// idleAt is the progress at the last check of AwaitWork, or nil if that check has found work.
	idleAt *progress
	// flowsChanged is the time of the last call of noteFlowChange, or nil if the switches have revalidated since.
	flowsChanged    atomic.Pointer[time.Time]
	machinesCreated int      // includes the machines that were removed
	removed         []string // names of the removed nodes

	// externals and endpoints need no lock. The scenario's goroutine writes them before it starts any other goroutine
	// that reads them.
	externals     []*external
	networks      []*network
	endpoints     *external // the host that serves the endpoints of Services without a selector
	endpointsUsed int       // number of endpoint addresses allocated so far
	controller    controller
	jitter        *jitter
	logs          *runLogs

	mu             sync.Mutex
	groups         [][]string // the groups of the current partition
	problems       []string
	supervised     []namedProcess     // the processes whose unexpected exit is reported as a crash
	violations     []invariant.Result // invariant violations since the last check
	settledVersion uint64             // API version at the last settle, or 0 if a node was not quiet then
	networkFaulted bool               // set by a partition or loss step
	lastSourcePort map[string]uint16  // by client name
	tokens         uint64
	answers        netpol.Answers
	// portChanges counts the running CNI calls that add or remove ports. portsChanged is when the last such call ended.
	portChanges  int
	portsChanged time.Time
	routes       link.Changes
	streams      []*traffic.Stream
	traces       *[]tracedRequest // collects requests while Traced runs; otherwise nil
	timers       map[string]*time.Timer

	cancelCleanup func() // unregisters the cleanup that runs on a signal
	once          sync.Once
}

// clusterCount counts the clusters that this process has created, to give their namespaces unique names.
var clusterCount atomic.Uint64

func newCluster(o lang.Options, p *programs) (*cluster, error) {
	prefix := fmt.Sprintf("%s%d-", cleanup.Prefix(os.Getpid()), clusterCount.Add(1))
	c := &cluster{
		opts: o, reference: referenceOptions(o), programs: p, prefix: prefix, began: time.Now(),
		lastSourcePort: map[string]uint16{}, timers: map[string]*time.Timer{},
	}
	var err error
	if c.cancelCleanup, err = cleanup.OnSignal(c.tearDown); err != nil {
		return nil, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	if err := c.start(); err != nil {
		c.close()
		return nil, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	return c, nil
}

func (c *cluster) start() (err error) {
	if c.dir, err = marker.MkdirTemp(cleanup.Prefix(os.Getpid())); err != nil {
		return err
	}
	if err := os.WriteFile(c.gossipKeyFile(), []byte(rand.Text()[:16]), 0o600); err != nil {
		return err
	}
	c.api, err = apiserver.New(apiserver.Config{
		IPv4: c.opts.IPv4(), IPv6: c.opts.IPv6(), ServiceCIDRs: c.opts.ServiceCIDRs, NodePorts: c.opts.NodePorts,
		Kill:             c.killClient,
		PartitionTimeout: 15 * time.Second, // as long as an agent needs to notice that its pings get no reply
	})
	if err != nil {
		return err
	}
	if c.logs, err = logsFromEnvironment(strings.TrimSuffix(c.prefix, "-")); err != nil {
		return err
	}
	if c.jitter, err = jitterFromEnvironment(c.logs.printf); err != nil {
		return err
	}
	c.jitter.add("api", func(length time.Duration) { c.api.Do(func(*kube.Cluster) { time.Sleep(length) }) })
	if c.opts.TransportInterface != "" {
		if c.management, err = fabric.New(c.prefix + "management"); err != nil {
			return err
		}
	}
	if c.fabric, err = fabric.New(c.prefix + "fabric"); err != nil {
		return err
	}
	c.wire = newWireChecker(c)
	c.egressSources = newEgressSources(c)
	c.containers = newContainers(c)
	c.invariants = &invariant.Judge{}
	return c.controller.start(c)
}

// mkdirAll creates a directory below the cluster's own. It fails if a signal has torn the cluster down meanwhile.
// os.MkdirAll would create the cluster's directory again, without the marker that lets the guard remove it.
func (c *cluster) mkdirAll(path string) error {
	relative, err := filepath.Rel(c.dir, path)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(c.dir)
	if err != nil {
		return err
	}
	return errors.Join(root.MkdirAll(relative, 0o755), root.Close())
}

// close tears the cluster down and unregisters its signal cleanup.
func (c *cluster) close() {
	c.tearDown()
	c.cancelCleanup()
}

func (c *cluster) tearDown() {
	c.once.Do(func() {
		c.jitter.stop()
		if err := c.logs.save(c.nodes()); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", logsVariable, err)
		}
		for _, t := range c.timers {
			t.Stop()
		}
		for _, s := range c.streams {
			s.Stop()
		}
		c.controller.close()
		if c.containers != nil {
			c.containers.close()
		}
		for _, m := range c.nodes() {
			m.close()
		}
		for _, x := range c.externals {
			x.space.Close()
		}
		for _, n := range c.networks {
			n.space.Close()
		}
		if c.endpoints != nil {
			c.endpoints.space.Close()
		}
		if c.wire != nil {
			close(c.wire.stop)
		}
		if c.management != nil {
			c.management.Close()
		}
		if c.fabric != nil {
			c.fabric.Close()
		}
		if c.api != nil {
			_ = c.api.Close()
		}
		if c.dir != "" {
			_ = os.RemoveAll(c.dir)
		}
	})
}

// do calls f with exclusive access to the API server's objects.
func (c *cluster) do(f func(k *kube.Cluster) error) error {
	var err error
	c.api.Do(func(k *kube.Cluster) { err = f(k) })
	return err
}

// recordProblem records an error of the test environment. A recorded error fails the run. A nil error is ignored,
// and so is errEnded.
func (c *cluster) recordProblem(err error) {
	if err == nil || errors.Is(err, errEnded) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.problems = append(c.problems, err.Error())
}

// recordViolations stores invariant violations, which the next invariant check reports.
func (c *cluster) recordViolations(list []invariant.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.violations = append(c.violations, list...)
}

// takeViolations returns the recorded invariant violations and clears them.
func (c *cluster) takeViolations() []invariant.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := c.violations
	c.violations = nil
	return list
}

func (c *cluster) Problems() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := append(c.problems, c.takeCrashes()...)
	c.problems = nil
	return p
}

func (c *cluster) Now() time.Duration { return time.Since(c.began) }

// addressOf returns the default IPv4 or IPv6 address of machine number k, counting from 1, in the nodes' subnet. The
// offset selects the address range for a kind of machine, such as offsetNodes or offsetExternals.
func addressOf(offset, k int, v6 bool) netip.Addr {
	if v6 {
		return netip.MustParseAddr(fmt.Sprintf("fd00:18::%d", offset+k))
	}
	return netip.AddrFrom4([4]byte{172, 18, byte((offset + k) >> 8), byte(offset + k)})
}

// These offsets are added to the number of a node or an external host, to give the host part of its default address.
const (
	offsetNodes     = 10
	offsetExternals = 100
)

// families returns one value for each IP family of the cluster: false for IPv4, and true for IPv6.
func (c *cluster) families() []bool {
	var out []bool
	if c.opts.IPv4() {
		out = append(out, false)
	}
	if c.opts.IPv6() {
		out = append(out, true)
	}
	return out
}

// addNode boots a new machine, registers its Node object and starts its agent. The node gets a default address and Pod
// CIDR for each IP family for which the configuration n gives none.
func (c *cluster) addNode(n kube.NodeConfig) error {
	if c.machine(n.Name) != nil {
		return fmt.Errorf("node %s exists", n.Name)
	}
	c.machinesCreated++
	k := c.machinesCreated
	m := &machine{c: c, name: n.Name, index: k, mac: macOf(n.Name), dir: filepath.Join(c.dir, fmt.Sprint(k))}
	if slices.Contains(c.removed, n.Name) {
		m.mac = macOf(fmt.Sprint(n.Name, " ", k))
	}
	if others := c.nodes(); len(others) > 0 { // the setting may have changed since the cluster began
		m.encryption = others[0].encryption
	}
	for _, v6 := range c.families() {
		cidr, err := sim.PodCIDR(k, c.opts.PodCIDRSize, v6)
		if err != nil {
			return err
		}
		for _, given := range n.PodCIDRs {
			if given.Addr().Is6() == v6 {
				cidr = given
			}
		}
		m.podCIDRs = append(m.podCIDRs, cidr)
		m.setTransport(addressOf(offsetNodes, k, v6))
	}
	m.setTransport(n.IPs...)
	c.setNodes(append(slices.Clip(c.nodes()), m))
	err := errors.Join(c.mkdirAll(m.stateDir()), c.mkdirAll(m.addressDir()))
	if err == nil {
		err = m.boot()
	}
	if err != nil {
		return fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	n.IPs = m.internalIPs()
	n.PodCIDRs = m.podCIDRs
	if err := c.do(func(k *kube.Cluster) error { return k.RegisterNode(n) }); err != nil {
		return err
	}
	return m.startAgent()
}

func (c *cluster) addExternal(e sim.ExternalConfig) error {
	if c.external(e.Name) != nil || c.machine(e.Name) != nil {
		return fmt.Errorf("%s exists", e.Name)
	}
	addrs, network := e.Addrs, c.network(e.Net)
	if network == nil && e.Net != "" {
		return fmt.Errorf("external %s: network %s does not exist", e.Name, e.Net)
	}
	if len(addrs) == 0 && network != nil {
		addrs = []netip.Addr{network.address(len(c.externals) + 1)}
		if !network.CIDR.Contains(addrs[0]) {
			return fmt.Errorf("external %s: %s is too small for %s: give it an address with ip=", e.Name, network.CIDR,
				addrs[0])
		}
	}
	if len(addrs) == 0 {
		for _, v6 := range c.families() {
			addrs = append(addrs, addressOf(offsetExternals, len(c.externals)+1, v6))
		}
	}
	var next *machine
	if e.Next != "" && e.Next != sim.NoNext {
		next = c.machine(e.Next)
		if next == nil {
			return fmt.Errorf("external %s: node %s does not exist", e.Name, e.Next)
		}
	}
	serve := e.Serve
	if len(serve) == 0 {
		serve = defaultServedPorts
	}
	x, err := c.newExternal(e.Name, addrs, network, serve)
	if err != nil {
		return fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	x.next = next
	x.noNextHop = e.Next == sim.NoNext
	c.externals = append(c.externals, x)
	return nil
}

func (c *cluster) Nodes() []runner.Machine {
	var out []runner.Machine
	for _, m := range c.nodes() {
		out = append(out, m.describe())
	}
	return out
}

func (c *cluster) Externals() []runner.Machine {
	var out []runner.Machine
	for _, x := range c.externals {
		out = append(out, runner.Machine{Name: x.name, Addrs: x.addrs})
	}
	return out
}

func (c *cluster) machine(name string) *machine {
	for _, m := range c.nodes() {
		if m.name == name {
			return m
		}
	}
	return nil
}

func (c *cluster) external(name string) *external {
	if i := slices.IndexFunc(c.externals, func(x *external) bool { return x.name == name }); i >= 0 {
		return c.externals[i]
	}
	return nil
}

// serveAPI makes the API server listen on a free loopback port in namespace s, or in this process's namespace if s is
// nil.
func (c *cluster) serveAPI(s *space.Space) (net.Listener, error) {
	var l net.Listener
	listen := func() (err error) {
		l, err = net.Listen("tcp", "127.0.0.1:0")
		return err
	}
	var err error
	if s == nil {
		err = listen()
	} else {
		err = s.Do(listen)
	}
	if err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	go func() {
		if err := c.api.Serve(l); err != nil && !errors.Is(err, net.ErrClosed) {
			c.recordProblem(err)
		}
	}()
	return l, nil
}

// killClient kills the process of an API client. The client name is a node's name, for that node's agent, or
// sim.ControllerName. The API server calls killClient when an injected fault requires the client to die. The client's
// request stays open until the process has ended, so the cluster cannot look settled in between.
func (c *cluster) killClient(client string) {
	if client == sim.ControllerName {
		c.controller.kill()
		return
	}
	if m := c.machine(client); m != nil {
		m.killAgent()
	}
}

func (c *cluster) API(f func(k *kube.Cluster)) { c.api.Do(f) }

// get returns an object from the API server, or nil if it does not exist.
func (c *cluster) get(kind kube.Kind, namespace, name string) (o runtime.Object) {
	c.api.Do(func(k *kube.Cluster) {
		if found, err := k.Get(kind, namespace, name); err == nil {
			o = found
		}
	})
	return o
}

// Report returns a report that lists the injected faults that triggered fewer times than configured. The report has no
// hash of the event log, because runs on real nodes are not deterministic.
func (c *cluster) Report() runner.Report {
	return runner.Report{FaultsUnused: c.api.UnusedFaults()}
}

// FaultHits returns how often each injected fault of a node has triggered.
func (c *cluster) FaultHits(node string) []int { return c.api.FaultHits(node) }

func (c *cluster) BeginStep(line, text string) {
	c.jitter.delayStep()
	c.logs.printf("line %s: %s", line, text)
}

func (c *cluster) Note(line, text string) { c.logs.printf("line %s has ended: %s", line, text) }
