// Package join connects simulated nodes to a real API server. The simulator keeps a copy of the real API objects in
// sim/kube, so that its agents, kubelets and controllers run as in any scenario. Begin reading at Start; pairs.go keeps
// each object and its copy in sync.
//
//	real API server ──watch.go: all objects──▶ pairs.go ◀──▶ sim/kube ◀──▶ kubelets, agents, built-in controllers
//	     ▲    │                                   │                              ▲
//	     │    └──exec──▶ kubelet.go ──────────────┼───────simulated packets──────┘
//	     └──────push.go: the simulator's writes───┘
//
// One lock guards the simulator. Virtual time follows the wall clock, and jumps ahead while agents have work.
package join

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-logr/logr"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/klog/v2"

	"towtank/agent/apis/kubernetes"
	"towtank/internal/serve/addons"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// Options configures the simulated nodes that Start adds to a cluster.
type Options struct {
	Nodes []string
	// Settings are options of the scenario language, as key=value. The IP families and Service CIDRs default to the
	// cluster's.
	Settings []string
	Seed     uint64
	// Beside allows joining a cluster that has real nodes.
	Beside bool
	// OwnsControlPlane is set if package controlplane runs the API server.
	OwnsControlPlane bool
	// Volumes binds PersistentVolumeClaims to simulated volumes. LoadBalancers assigns addresses to Services of type
	// LoadBalancer.
	Volumes, LoadBalancers bool
	// LongRunning is for a long-running, interactive cluster rather than a test. Pods start and terminate in real time,
	// and the history that only assertions read is dropped, so that memory does not grow.
	LongRunning bool
	// Strict keeps a Pod from starting while a Secret or a ConfigMap that it needs is missing.
	Strict bool
	// Observer, if not nil, receives the result of each step that runs in Nodes.Live.
	Observer runner.Observer
	// Warn, if not nil, is called with warnings. Repeated messages are suppressed.
	Warn func(text string)
}

// Nodes is a set of simulated nodes that have joined a real API server. Callers must hold its lock (see Lock) while
// they use Live.
type Nodes struct {
	Live *runner.Live
	// StandsIn records which parts of the control plane, such as the scheduler and the controllers, the simulator
	// provides because the cluster lacks them.
	StandsIn kube.Following

	// These fields do not change after Start.
	options         Options
	cluster         ownership
	view            nodeView
	dynamicClient   dynamic.Interface
	typedClient     kubernetes.Interface
	kubeletListener net.Listener
	addons          *addons.Addons
	stop            context.CancelFunc
	wake            chan struct{}
	pushQueue       workqueue.TypedRateLimitingInterface[objectID]

	running sync.WaitGroup
	warned  warnings

	// mu guards the remaining fields, and everything in the simulator.
	mu             sync.Mutex
	world          *sim.World
	apiServerHost  *sim.External
	observer       lastStepObserver
	pairs          map[objectID]*objectPair
	clientByKind   map[kube.Kind]dynamic.NamespaceableResourceInterface
	watchedVersion map[kube.Kind]uint64 // the resourceVersion of the last watch event or list
	writer         actor                // the origin of the change that sim/kube is storing
	writeCount     uint64               // how many changes the simulator has made
	// updates of Services that need a load balancer address, since the last assignment
	unassigned      int
	offlineSeconds  map[string]int  // by node name
	pendingCommands map[string]bool // keys of the Pods whose command is about to run
	outputByPod     map[string]commandOutput
	uncheckedRefs   map[string]*[]reference // by Pod key, until checkReferences lets the Pod start
	clock           clockMapper
	changed         chan struct{} // closed at the next change of an object or fault
}

// pushWorkers is the number of concurrent writes to the API server. requestTimeout limits each API request.
const (
	pushWorkers    = 16
	requestTimeout = 10 * time.Second
)

// Start creates the simulated nodes, and registers them with the API server that config points to. It returns when
// their Node objects have been written. ctx applies only to the startup; call Stop or Leave to stop the nodes.
func Start(ctx context.Context, config *rest.Config, o Options) (_ *Nodes, err error) {
	config = rest.CopyConfig(config)
	config.QPS = -1
	config.WarningHandler = rest.NoWarnings{}
	n := &Nodes{
		options:         o,
		wake:            make(chan struct{}, 1),
		pairs:           map[objectID]*objectPair{},
		changed:         make(chan struct{}),
		clientByKind:    map[kube.Kind]dynamic.NamespaceableResourceInterface{},
		watchedVersion:  map[kube.Kind]uint64{},
		offlineSeconds:  map[string]int{},
		pendingCommands: map[string]bool{},
		outputByPod:     map[string]commandOutput{},
		writer:          simulator,
		uncheckedRefs:   map[string]*[]reference{},
	}
	if n.dynamicClient, err = dynamic.NewForConfig(config); err != nil {
		return nil, err
	}
	if n.typedClient, err = kubernetes.NewForConfig(config); err != nil {
		return nil, err
	}
	found, err := n.inspectCluster(ctx)
	if err != nil {
		return nil, fmt.Errorf("the API server at %s: %w", config.Host, err)
	}
	if err := n.createWorld(found); err != nil {
		return nil, err
	}
	if n.kubeletListener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return nil, err
	}
	if err := n.acquireLease(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("the API server at %s: %w", config.Host, err), n.kubeletListener.Close())
	}
	lifetime, stop := context.WithCancel(klog.NewContext(context.Background(), logr.Discard()))
	n.stop = stop
	n.pushQueue = workqueue.NewTypedRateLimitingQueue(
		workqueue.NewTypedItemExponentialFailureRateLimiter[objectID](50*time.Millisecond, 2*time.Second))
	n.addons = addons.New(n.dynamicClient, addons.Options{Webhooks: n.cluster != sharedCluster, Volumes: o.Volumes,
		ControllerManager: !n.StandsIn.Controllers, Simulates: canRunCommand, Warn: n.warn})
	if err := n.start(ctx, lifetime); err != nil {
		return nil, errors.Join(err, n.Leave())
	}
	return n, nil
}

// start starts the goroutines that connect the simulator to the real API server. It then waits until the Nodes are
// registered and package addons is ready. The context ctx limits the startup, and the context lifetime limits how long
// the goroutines run.
func (n *Nodes) start(ctx, lifetime context.Context) (err error) {
	n.running.Go(func() { every(lifetime, leaseRenewSeconds*time.Second, func() { n.heartbeat(lifetime) }) })
	if err := n.serveKubelet(lifetime); err != nil {
		return err
	}
	if err := n.addons.Start(ctx, lifetime); err != nil {
		return err
	}
	if n.view, err = n.chooseView(ctx); err != nil {
		return err
	}
	n.observeSimulator()
	if err := n.watch(ctx, lifetime); err != nil {
		return err
	}
	n.ensureAPIServerSlice()
	for range pushWorkers {
		n.running.Go(func() { n.runPushWorker(lifetime) })
	}
	n.running.Go(func() { n.reportEvents(lifetime) })
	n.running.Go(func() { every(lifetime, referenceCheckInterval, func() { n.checkReferences(lifetime) }) })
	if err := n.waitForNodes(ctx); err != nil {
		return err
	}
	n.running.Go(func() { n.run(lifetime) })
	return n.addons.Ready(ctx)
}

// createWorld creates the simulator and its nodes. The parameter settings holds the simulator settings that were
// detected in the real cluster, as key=value. An entry in Options.Settings overrides a detected setting with the same
// key.
func (n *Nodes) createWorld(settings []string) error {
	settings = slices.DeleteFunc(settings, func(found string) bool {
		key, _, _ := strings.Cut(found, "=")
		overrides := func(given string) bool { return strings.HasPrefix(given, key+"=") }
		return slices.ContainsFunc(n.options.Settings, overrides)
	})
	// Virtual time runs fast while there is work, so audits at the default interval would make up most of that work.
	text := fmt.Sprintf("option auditEvery=1h\noption %s\nnodes %s\n",
		strings.Join(slices.Concat(settings, n.options.Settings), "\noption "), strings.Join(n.options.Nodes, " "))
	f, err := lang.Parse("the tank", []byte(text))
	if err != nil {
		return err
	}
	observer := n.options.Observer
	if observer == nil {
		observer = &n.observer
	}
	_, err = runner.Run(f, runner.Options{Seed: n.options.Seed, NoEnd: true, NoInvariants: true,
		Hook: func(w *sim.World) {
			n.world = w
			w.OwnPodsOnly = true
			w.Kube.Follow(n.StandsIn)
			if n.options.LongRunning {
				w.PodsInRealTime()
			}
		},
		Live: func(l *runner.Live) { n.Live = l },
	}, observer)
	if err == nil {
		n.apiServerHost, err = n.world.AddAPIServer(apiPort)
	}
	return err
}

// Lock takes exclusive access to the simulator. It then runs the simulator until all pending changes are processed.
func (n *Nodes) Lock() {
	n.mu.Lock()
	n.settle()
}

// Unlock ends the exclusive access to the simulator that Lock took.
func (n *Nodes) Unlock() {
	n.clock.record(n.world.Now(), time.Now())
	n.mu.Unlock()
}

// settle runs the simulator until it has no pending work. This includes assigning load balancer addresses and running
// the commands of newly started Pods. Each problem that the simulator has detected is reported as a warning. The caller
// must hold n.mu.
func (n *Nodes) settle() {
	n.world.Kube.Sync()
	if n.unassigned > 0 {
		n.unassigned = 0
		n.assignLoadBalancers()
	}
	_ = n.world.Settle(2 * time.Second) // rejected writes are retried later, as on a real node
	n.runCommands()
	for _, p := range n.world.Problems() {
		n.warn("in the simulator: %s", p)
	}
}

// run keeps the simulator running until ctx is done. After an API object changes, it lets the simulator process the
// change. Once a second, it also updates the readiness of the Nodes, and advances the simulator's clock by a second.
func (n *Nodes) run(ctx context.Context) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.wake:
			n.Lock()
		case <-ticker.C:
			n.Lock()
			n.monitorNodes()
			_ = n.world.Advance(time.Second) // an error is a livelock; continue at the next tick
		}
		n.Unlock()
		time.Sleep(5 * time.Millisecond) // batch the changes that arrive meanwhile
	}
}

// warnings remembers the recently reported warnings, to suppress duplicates.
type warnings struct {
	sync.Mutex
	known map[string]bool
}

// maxWarnings limits the number of remembered warnings. Many warnings name a Pod, so the set could otherwise grow
// forever.
const maxWarnings = 1000

func (n *Nodes) warn(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	w := &n.warned
	w.Lock()
	defer w.Unlock()
	if w.known[text] || n.options.Warn == nil {
		return
	}
	if w.known == nil || len(w.known) == maxWarnings {
		w.known = map[string]bool{}
	}
	w.known[text] = true
	n.options.Warn(text)
}
