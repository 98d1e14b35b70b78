//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/e2e/peer"
	"towtank/e2e/space"
	"towtank/scenarios"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// containers is the kubelet.Shell of real nodes: Pods get network namespaces of the kernel, by the CNI plugin. The
// Kubelet itself is that of the simulator. One lock guards it. CNI calls run without the lock, several at a time.
type containers struct {
	c       *cluster
	mu      sync.Mutex
	kubelet *kubelet.Kubelet[*podNetns]
	closed  bool // emptyResult is begun any more

	queueMu        sync.Mutex       // of what follows; taken after mu, and where the API tells of a Pod
	work           []string         // Pods to look at, as they changed
	busy           int              // calls and namespaces that are under way
	waitingRetries int              // retries that wait
	calls          map[*machine]int // those of busy that are CNI calls
	wake           chan struct{}
	quit           chan struct{}
	ended          chan struct{}
}

// sandbox is a container with a namespace of the kernel.
type sandbox = kubelet.Sandbox[*podNetns]

// podNetns is the namespace of a container, which takes a moment to make.
type podNetns struct {
	ready      chan struct{} // closed when it is there, or could not be made
	space      *space.Space
	err        error
	rawResults sync.Map // what the plugin printed to an ADD, by interface
}

// spaceIfReady returns the namespace, nil if it is not there yet.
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
			if e.Kind == kube.KindPod {
				k.enqueue(e.Key)
			}
		})
	})
	go k.run()
	return k
}

// do calls f with the Kubelet, under its lock.
func (k *containers) do(f func(k *kubelet.Kubelet[*podNetns])) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.closed {
		f(k.kubelet)
	}
}

// enqueue has the kubelet look at Pods.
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

// processNext looks at one Pod that changed; false if there is none.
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
	k.do(func(l *kubelet.Kubelet[*podNetns]) { l.Look(key) })
	k.count(-1, 0)
	return true
}

func (k *containers) count(busy, later int) {
	k.queueMu.Lock()
	defer k.queueMu.Unlock()
	k.busy = k.busy + busy
	k.waitingRetries = k.waitingRetries + later
}

// async runs f as something that is under way.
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

// idle reports whether nothing is under way, no call and no Pod to look at, and whether a retry waits. A call that
// may hang because of a fault of the scenario counts as a retry: it ends only with its timeout.
func (k *containers) idle() (idle, later bool) {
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

func (k *containers) API(f func(k *kube.Cluster)) { k.c.api.Do(f) }

func (k *containers) Node(name string) (exists, up, online bool) {
	m := k.c.machine(name)
	return m != nil, m != nil && m.isUp(), k.c.api.Reachable(name)
}

func (k *containers) Addresses(node string) []netip.Addr { return k.c.machine(node).addresses() }

func (k *containers) Make(s *sandbox, ports []kube.PodPort) {
	b := &podNetns{ready: make(chan struct{})}
	s.Net = b
	id := s.ID
	pod := s.Pod
	k.async(func() {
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
	k.async(b.close)
}

func (b *podNetns) close() {
	<-b.ready
	if b.space != nil {
		b.space.Close()
	}
}

// serve has a Pod serve ports in a namespace; nobody does if pod is "".
func (c *cluster) serve(s *space.Space, pod string, ports []kube.PodPort) error {
	for _, p := range ports {
		port := peer.Port{Proto: packet.ProtoName(kube.ProtocolNumber(p.Protocol)), Port: p.Port, Name: pod,
			ZoneFile: c.zoneFile()}
		do := s.Peer.Serve
		switch {
		case p.Protocol == corev1.ProtocolSCTP && !onKernel():
			continue // the kernel has none
		case pod == "":
			do = s.Peer.Stop
		}
		if err := do(port); err != nil {
			return fmt.Errorf("%s: %w", pod, err)
		}
	}
	return nil
}

func (k *containers) Serve(node, pod string, ports []kube.PodPort) {
	m := k.c.machine(node)
	if m == nil || m.netns() == nil {
		return
	}
	err := k.c.serve(m.netns(), pod, ports)
	if pod == "" {
		err = errors.Join(err, m.listen())
	}
	k.c.recordProblem(err)
}

// kubeletTimer is a timer of the kubelet.
type kubeletTimer struct {
	k       *containers
	timer   *time.Timer
	weight  int  // 1 if the cluster is not settled while it runs, else 0
	stopped bool // under the lock of the Kubelet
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

// Later is After for a timer that settling does not wait for, such as the end of a Job.
func (k *containers) Later(d time.Duration, _ string, f func()) boundary.Timer {
	return k.startTimer(d, 0, f)
}

func (k *containers) startTimer(d time.Duration, weight int, f func()) boundary.Timer {
	r := &kubeletTimer{k: k, weight: weight}
	k.count(0, weight)
	r.timer = time.AfterFunc(d, func() {
		k.do(func(*kubelet.Kubelet[*podNetns]) {
			if !r.stopped {
				k.count(1, 0) // what f begins follows at once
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
	call := *s // as it is now: it may be lost meanwhile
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

// orderAdd orders the ADDs of a node. host-local gives out the next free address, so an ADD waits for the last one before
// it that asks for a certain address (asks). wait blocks until then, and done lets the next one go on. The caller has
// the kubelet's lock.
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

// sandboxes returns the sandboxes that are not lost, as they are now.
func (k *containers) sandboxes() (out []sandbox) {
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		for _, s := range l.Sandboxes() {
			out = append(out, *s)
		}
	})
	return out
}

// spaceOf returns the namespace of a Pod's newest sandbox, nil if none runs.
func (k *containers) spaceOf(key string) (s *space.Space) {
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		if found := l.SandboxOf(key); found != nil {
			s = found.Net.spaceIfReady()
		}
	})
	return s
}

// exec has somebody type a command in a Pod.
func (k *containers) exec(key, text string) (string, error) {
	s := k.spaceOf(key)
	if s == nil {
		return "", fmt.Errorf("pod %s does not run", key)
	}
	return s.Run("sh", "-c", strings.TrimSpace(text))
}

// StopServers is called by the kubelet when the containers of a deleted Pod have stopped.
func (k *containers) StopServers(s *sandbox, ports []kube.PodPort) {
	if sp := s.Net.spaceIfReady(); sp != nil {
		k.c.recordProblem(k.c.serve(sp, "", ports))
	}
}

// endServers ends the processes of a Pod, whose network stays: its ports are refused.
func (k *containers) endServers(key string) error {
	var errs []error
	ports := kubelet.Served(k.kubelet.Pod(key))
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		for _, s := range l.EndServers(key) {
			if sp := s.Net.spaceIfReady(); sp != nil {
				errs = append(errs, k.c.serve(sp, "", ports))
			}
		}
	})
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w: %w", scenarios.ErrTank, err)
	}
	return nil
}

// close ends what was started.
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
