// Package join puts simulated nodes under a real API server. The simulator keeps its own API as a copy of the real one,
// so that agents, kubelets and controllers run as in any scenario:
//
//	real API server ──watch.go: all objects──▶ pairs.go ◀──▶ sim/kube ◀──▶ kubelets, agents, stand-in controllers
//	     ▲    │                                   │                              ▲
//	     │    └──exec──▶ kubelet.go ──────────────┼───────simulated packets──────┘
//	     └──────push.go: what the tank wrote──────┘
//
// One lock guards the simulator. Virtual time follows the clock, and jumps ahead while agents have work.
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
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// Options say what joins.
type Options struct {
	Nodes []string
	// Settings are options of the scenario language. Families and Service networks are the cluster's by default.
	Settings []string
	Seed     uint64
	// Beside allows a cluster that has real nodes.
	Beside bool
	// Own says that package controlplane runs the API server.
	Own bool
	// Volumes binds claims to simulated volumes, and LoadBalancers gives such Services an address.
	Volumes, LoadBalancers bool
	// Endless is for a cluster that people use, and not a test. Pods start and terminate in real time, and the history
	// that only assertions read is dropped, so that memory does not grow.
	Endless bool
	// Strict keeps a Pod from starting while a Secret or a ConfigMap that it needs is missing.
	Strict bool
	// Observer hears of the steps of Live; nil: nobody does.
	Observer scenarios.Observer
	// Warn is told what goes wrong, each text once.
	Warn func(text string)
}

// Nodes are simulated nodes that have joined. Who uses Live holds their lock.
type Nodes struct {
	Live *scenarios.Live
	// StandsIn says for which of the cluster's programs the tank does.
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
	mu              sync.Mutex
	world           *sim.World
	apiServerHost   *sim.External
	observer        lastStepObserver
	pairs           map[objectID]*objectPair
	clientByKind    map[kube.Kind]dynamic.NamespaceableResourceInterface
	watchedVersion  map[kube.Kind]uint64     // the resource version up to which the watch has delivered
	writer          actor                    // whose change the simulated API is storing
	writeCount      uint64                   // how many changes the simulator has made
	unassigned      int                      // changes of Services that need a load balancer, since the last assignment
	offlineSeconds  map[string]int           // for how many seconds a node has been offline
	pendingCommands map[string]bool          // Pods whose command is about to run
	outputByPod     map[string]commandOutput // of the commands of Pods
	uncheckedRefs   map[string]*[]reference  // by Pod, until checkReferences lets it start
	clock           clockMapper
	changed         chan struct{} // closed at the next change of an object or fault
}

// How many requests write at once, and how long one may take.
const (
	pushWorkers    = 16
	requestTimeout = 10 * time.Second
)

// Start returns when the nodes are Ready in the cluster. The context ends only the start.
func Start(ctx context.Context, config *rest.Config, o Options) (_ *Nodes, err error) {
	config = rest.CopyConfig(config)
	config.QPS = -1
	config.WarningHandler = rest.NoWarnings{}
	n := &Nodes{options: o, wake: make(chan struct{}, 1), pairs: map[objectID]*objectPair{}, changed: make(chan struct{}),
		clientByKind: map[kube.Kind]dynamic.NamespaceableResourceInterface{}, watchedVersion: map[kube.Kind]uint64{},
		offlineSeconds: map[string]int{}, pendingCommands: map[string]bool{}, outputByPod: map[string]commandOutput{}, writer: simulator,
		uncheckedRefs: map[string]*[]reference{}}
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

// start starts the goroutines, which run until life ends.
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

// createWorld makes the world, with its nodes.
func (n *Nodes) createWorld(settings []string) error {
	settings = slices.DeleteFunc(settings, func(found string) bool {
		key, _, _ := strings.Cut(found, "=")
		return slices.ContainsFunc(n.options.Settings, func(given string) bool { return strings.HasPrefix(given, key+"=") })
	})
	// Virtual time runs fast while there is work: audits by it would be most of that.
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
	_, err = scenarios.Run(f, scenarios.Options{Seed: n.options.Seed, NoEnd: true, NoInvariants: true,
		Hook: func(w *sim.World) {
			n.world = w
			w.OwnPodsOnly = true
			w.Kube.Follow(n.StandsIn)
			if n.options.Endless {
				w.PodsInRealTime()
			}
		},
		Live: func(l *scenarios.Live) { n.Live = l },
	}, observer)
	if err == nil {
		n.apiServerHost, err = n.world.AddAPIServer(apiPort)
	}
	return err
}

// Lock takes the simulator, with all done that it has heard of.
func (n *Nodes) Lock() {
	n.mu.Lock()
	n.settle()
}

// Unlock gives the simulator back.
func (n *Nodes) Unlock() {
	n.clock.record(n.world.Now(), time.Now())
	n.mu.Unlock()
}

func (n *Nodes) settle() {
	n.world.Kube.Sync()
	if n.unassigned > 0 {
		n.unassigned = 0
		n.assignLoadBalancers()
	}
	_ = n.world.Settle(2 * time.Second) // what is refused is tried again later, as on a real node
	n.runCommands()
	for _, p := range n.world.Problems() {
		n.warn("in the simulator: %s", p)
	}
}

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
			_ = n.world.Advance(time.Second) // a livelock ends, and the next second goes on
		}
		n.Unlock()
		time.Sleep(5 * time.Millisecond) // what comes meanwhile is done together
	}
}

// warnings are the texts that were printed lately.
type warnings struct {
	sync.Mutex
	known map[string]bool
}

// maxWarnings bounds the memory for warnings, many of which name a Pod.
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
