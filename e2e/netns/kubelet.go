//go:build linux

package netns

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"towtank/agent/boundary"
	"towtank/e2e/machine/space"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// containers is the container runtime of all real nodes. It gives each Pod a real network namespace, and runs the CNI
// plugin. It implements kubelet.Shell for the simulator's Kubelet, which decides when Pods start and stop. The lock mu
// guards the Kubelet. CNI calls run concurrently, without that lock.
type containers struct {
	c       *cluster
	mu      sync.Mutex
	kubelet *kubelet.Kubelet[*podNetns]
	closed  bool // set by close; do then no longer calls its function

	// timerMu is held while a timer fires, and by whoever keeps timers from firing. Take it before mu.
	timerMu sync.Mutex
	// activity grows whenever an operation begins or ends.
	activity atomic.Uint64

	queueMu        sync.Mutex       // guards the fields below; may be taken while mu or the API server's lock is held
	work           []string         // keys of the Pods to sync, in the order of their changes
	busy           int              // operations in progress, such as CNI calls and the creation of namespaces
	waitingRetries int              // running timers that settle waits for
	calls          map[*machine]int // CNI calls in progress, by node; busy includes them
	wake           chan struct{}
	quit           chan struct{}
	ended          chan struct{}
}

// sandbox is a Pod sandbox with a real network namespace.
type sandbox = kubelet.Sandbox[*podNetns]

// podNetns is the network namespace of a sandbox, which is created asynchronously.
type podNetns struct {
	ready      chan struct{} // closed when creation has succeeded or failed
	space      *space.Space
	err        error
	rawResults sync.Map // the plugin's output for the ADD, by interface name

	// The kubelet's lock guards these fields.
	openPorts      []kube.PodPort
	serversStopped bool
}

// spaceIfReady returns the namespace without blocking, or nil if it has not been created.
func (b *podNetns) spaceIfReady() *space.Space {
	if b == nil {
		return nil
	}
	select {
	case <-b.ready:
		return b.space
	default:
		return nil
	}
}

func newContainers(c *cluster) *containers {
	k := &containers{c: c, wake: make(chan struct{}, 1), quit: make(chan struct{}), ended: make(chan struct{}),
		calls: map[*machine]int{}}
	k.kubelet = kubelet.New[*podNetns](k)
	c.api.Do(func(cl *kube.Cluster) {
		cl.AddObserver(func(e kube.Event) {
			switch e.Kind {
			case kube.KindPod:
				k.enqueue(e.Key)
			case kube.KindService:
				k.enqueue(servicesKey)
			}
		})
	})
	go k.run()
	return k
}

// do calls f with the Kubelet, while holding the Kubelet's lock. After close, it does nothing.
func (k *containers) do(f func(k *kubelet.Kubelet[*podNetns])) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.closed {
		f(k.kubelet)
	}
}

// servicesKey stands in the queue of Pods for a change of any Service. It is no Pod's key, because it has no slash.
const servicesKey = "services"

// enqueue queues the Pods with the given keys for the kubelet to sync.
func (k *containers) enqueue(keys ...string) {
	k.queueMu.Lock()
	for _, key := range keys {
		if !slices.Contains(k.work, key) {
			k.work = append(k.work, key)
		}
	}
	k.queueMu.Unlock()
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

func (k *containers) run() {
	defer close(k.ended)
	for {
		select {
		case <-k.quit:
			return
		case <-k.wake:
		}
		for k.processNext() {
		}
	}
}

// processNext syncs the next queued Pod. It returns false if the queue is empty.
func (k *containers) processNext() bool {
	k.queueMu.Lock()
	if len(k.work) == 0 {
		k.queueMu.Unlock()
		return false
	}
	key := k.work[0]
	k.work = k.work[1:]
	k.busy++
	k.queueMu.Unlock()
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		if key != servicesKey {
			l.Look(key)
		}
		for _, s := range l.Sandboxes() {
			if key == servicesKey || key == s.Pod {
				k.followServices(s)
			}
		}
	})
	k.count(-1, 0)
	return true
}

func (k *containers) count(busy, later int) {
	if busy != 0 {
		k.activity.Add(1)
	}
	k.queueMu.Lock()
	defer k.queueMu.Unlock()
	k.busy = k.busy + busy
	k.waitingRetries = k.waitingRetries + later
}

// async runs f in a new goroutine. The kubelet is not idle until f returns.
func (k *containers) async(f func()) {
	k.count(1, 0)
	go func() {
		defer k.count(-1, 0)
		f()
	}()
}

func (k *containers) countCall(m *machine, delta int) {
	k.queueMu.Lock()
	defer k.queueMu.Unlock()
	k.calls[m] += delta
}

// idle reports whether the kubelet has no queued Pod and no operation in progress. The result retryPending reports
// whether the kubelet is waiting to retry an operation.
//
// A CNI call on a node that is unavailable or has an injected fault may hang until its timeout. Such a call counts as a
// pending retry, and not as an operation in progress.
func (k *containers) idle() (idle, retryPending bool) {
	healthy := func(m *machine) bool { return !m.isUnavailable() && !k.c.api.Unspent(m.name) }
	faulty := slices.DeleteFunc(slices.Clone(k.c.nodes()), healthy)
	k.queueMu.Lock()
	defer k.queueMu.Unlock()
	hanging := 0
	for _, m := range faulty {
		hanging += k.calls[m]
	}
	return k.busy == hanging && len(k.work) == 0, k.waitingRetries+hanging > 0
}

// callsInProgress returns the number of CNI calls in progress on each node, and whether the kubelet has other work.
func (k *containers) callsInProgress() (byNode map[*machine]int, hasOtherWork bool) {
	k.queueMu.Lock()
	defer k.queueMu.Unlock()
	total := 0
	for _, calls := range k.calls {
		total += calls
	}
	return maps.Clone(k.calls), k.busy > total || len(k.work) > 0
}

// awaitsPods reports whether a Pod is terminating, or is waiting to listen or to become ready for the first time.
func (k *containers) awaitsPods() (isBusy bool) {
	k.do(func(l *kubelet.Kubelet[*podNetns]) { isBusy = l.Busy() })
	return isBusy
}

func (k *containers) API(f func(k *kube.Cluster)) { k.c.api.Do(f) }

func (k *containers) Node(name string) (exists, up, online bool) {
	m := k.c.machine(name)
	return m != nil, m != nil && m.isUp(), k.c.api.Reachable(name)
}

func (k *containers) Addresses(node string) []netip.Addr { return k.c.machine(node).internalIPs() }

func (k *containers) Make(s *sandbox, ports []kube.PodPort) {
	b := &podNetns{ready: make(chan struct{}), openPorts: ports}
	s.Net = b
	id := s.ID
	pod := s.Pod
	k.async(func() {
		// Services may change while the namespace is being created.
		defer k.do(func(*kubelet.Kubelet[*podNetns]) { k.followServices(s) })
		defer close(b.ready)
		sp, err := space.New(k.c.prefix + id)
		if err == nil {
			if err = sp.StartPeer(k.c.programs.peer); err == nil {
				err = k.c.serve(sp, pod, ports)
			}
			if err != nil {
				sp.Close()
			}
		}
		if err != nil {
			b.err = fmt.Errorf("sandbox of %s: %w", pod, err)
			k.c.recordProblem(b.err)
			return
		}
		b.space = sp
	})
}

func (k *containers) Drop(s *sandbox) {
	b := s.Net
	b.serversStopped = true
	k.async(b.close)
}

func (b *podNetns) close() {
	<-b.ready
	if b.space != nil {
		b.space.Close()
	}
}

// kubeletTimer implements boundary.Timer for the kubelet with the real clock.
type kubeletTimer struct {
	k       *containers
	timer   *time.Timer
	weight  int  // 1 if settle waits for the timer, otherwise 0
	stopped bool // guarded by containers.mu
}

func (r *kubeletTimer) Stop() {
	if !r.stopped {
		r.stopped = true
		r.timer.Stop()
		r.k.count(0, -r.weight)
	}
}

func (k *containers) After(d time.Duration, _ string, f func()) boundary.Timer {
	return k.startTimer(d, 1, f)
}

// Later calls f after duration d, like After. Unlike After, its timer does not count as pending work, so the cluster
// can settle before it fires. It is used for events such as the end of a Job.
func (k *containers) Later(d time.Duration, _ string, f func()) boundary.Timer {
	return k.startTimer(d, 0, f)
}

func (k *containers) startTimer(d time.Duration, weight int, f func()) boundary.Timer {
	r := &kubeletTimer{k: k, weight: weight}
	k.count(0, weight)
	r.timer = time.AfterFunc(d, func() {
		k.timerMu.Lock()
		defer k.timerMu.Unlock()
		k.do(func(*kubelet.Kubelet[*podNetns]) {
			if !r.stopped {
				k.count(1, 0) // stay busy until f has started its own work
				r.Stop()
				f()
				k.count(-1, 0)
			}
		})
	})
	return r
}

func (k *containers) Call(verb boundary.CNIVerb, s *sandbox, done func(boundary.CNIReply)) {
	m := k.c.machine(s.Node)
	var ips []netip.Addr
	wait := func() {}
	end := func() {}
	if verb == boundary.CNIAdd {
		ips = k.kubelet.Requested(s.ID)
		wait, end = m.orderAdd(len(ips) > 0)
	}
	call := *s // a copy, because the sandbox may be lost during the call
	k.async(func() {
		defer end()
		var reply boundary.CNIReply
		if b := call.Net; b != nil {
			<-b.ready
			if b.err != nil {
				reply = tryAgainReply(b.err)
			}
		}
		if reply.Err == nil {
			wait()
			k.countCall(m, 1)
			reply = k.call(m, verb, &call, ips)
			k.countCall(m, -1)
		}
		k.do(func(*kubelet.Kubelet[*podNetns]) { done(reply) })
	})
}

// orderAdd makes a CNI ADD wait for an earlier ADD on this node that requests a fixed address. Without the wait,
// host-local could give that address to the wrong Pod. Set fixedAddress if the caller's own ADD requests a fixed
// address. The caller must hold the kubelet's lock.
//
// The caller must call the returned function wait before its ADD, and the function done after its ADD has finished.
func (m *machine) orderAdd(fixedAddress bool) (wait, done func()) {
	before := m.lastFixedAdd
	wait = func() {
		if before != nil {
			<-before
		}
	}
	if !fixedAddress {
		return wait, func() {}
	}
	mine := make(chan struct{})
	m.lastFixedAdd = mine
	return wait, func() { close(mine) }
}

// sandboxes returns copies of the Pod sandboxes on all nodes, except those whose network namespace has been lost.
func (k *containers) sandboxes() (out []sandbox) {
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		for _, s := range l.Sandboxes() {
			out = append(out, *s)
		}
	})
	return out
}

// spaceOf returns the network namespace of the Pod with the given key. It returns nil if the Pod has no sandbox, or if
// the sandbox's namespace is not ready.
func (k *containers) spaceOf(key string) (s *space.Space) {
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		if found := l.SandboxOf(key); found != nil {
			s = found.Net.spaceIfReady()
		}
	})
	return s
}

// exec runs a shell command in the network namespace of the Pod with the given key, and returns the command's output.
func (k *containers) exec(key, command string) (string, error) {
	s := k.spaceOf(key)
	if s == nil {
		return "", fmt.Errorf("pod %s does not run", key)
	}
	return s.Run("sh", "-c", strings.TrimSpace(command))
}

// close stops the kubelet and deletes the namespaces of all sandboxes.
func (k *containers) close() {
	close(k.quit)
	<-k.ended
	var all []*sandbox
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		all = l.Sandboxes()
		k.closed = true
	})
	for _, s := range all {
		s.Net.close()
	}
}
