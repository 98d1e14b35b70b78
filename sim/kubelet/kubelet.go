// Package kubelet simulates the kubelets and container runtimes of all nodes. It creates Pod sandboxes, calls CNI, and
// reports Pod IPs and readiness. It contains only the logic, and has no clock, goroutines, locks or network. A Shell
// provides these: in virtual time for the simulator, or with kernel network namespaces for real nodes.
//
//	Pod object ──Look──▶ Kubelet ──Make, Call──▶ Shell ──▶ CNI ──reply──▶ Kubelet ──▶ status, Events of the Pod
//
// Start reading at Kubelet.Look. A Pod's key is its namespace/name.
package kubelet

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// Shell is the environment of a Kubelet: the API server, the nodes, network namespaces, CNI and timers. N is the type
// of a network namespace, and its zero value means no namespace.
type Shell[N comparable] interface {
	// API calls f with exclusive access to the API server.
	API(f func(k *kube.Cluster))
	// Node reports whether the named node exists, whether it is up, and whether it can reach the API server.
	Node(name string) (exists, up, online bool)
	// Addresses returns the IP addresses of a node, which are also the IPs of its hostNetwork Pods.
	Addresses(node string) []netip.Addr

	// Make creates the network namespace of s, and starts servers on the given ports in it.
	Make(s *Sandbox[N], ports []kube.PodPort)
	// Drop destroys the network namespace and the servers that Make created.
	Drop(s *Sandbox[N])
	// Serve starts servers for a hostNetwork Pod on the given ports of a node. If pod is "", it stops the Pods' servers
	// on these ports, and leaves only the node's own servers.
	Serve(node, pod string, ports []kube.PodPort)
	// Call makes a CNI call for s, and passes the reply to done.
	Call(verb boundary.CNIVerb, s *Sandbox[N], done func(boundary.CNIReply))
	// After calls f once d has passed. timerName describes the timer.
	After(d time.Duration, timerName string, f func()) boundary.Timer
	// Later is like After, but starts a background timer. Settling does not wait for such timers, because they may
	// repeat forever.
	Later(d time.Duration, timerName string, f func()) boundary.Timer

	// ListensOnDemand reports whether the Shell asks Kubelet.Listens for each connection, instead of opening sockets.
	ListensOnDemand() bool
	// PortsClosed is called when a Pod has stopped listening on some ports.
	PortsClosed()
	// StopServers closes the sockets of s. It is called before the Pod object is removed, because the Pod's network
	// policies may be removed with it.
	StopServers(s *Sandbox[N], ports []kube.PodPort)
}

// Kubelet simulates the kubelets of all nodes: it starts and stops their Pods. It reaches the API server, CNI and
// timers through a Shell. It is not safe for concurrent use.
type Kubelet[N comparable] struct {
	shell Shell[N]
	pods  map[string]*podState[N]
	// sortedKeys caches the sorted keys of pods. It is nil when the cache is invalid.
	sortedKeys      []string
	sandboxesByID   map[string]*Sandbox[N]
	lastContainerID int // number in the last generated container ID
	sandboxCount    int // number of sandboxes created so far
	// hostPodsByNode holds the running hostNetwork Pods by node name.
	hostPodsByNode map[string][]*podState[N]
	// RealTime turns the lifecycle timers of Pods into background timers, so that settling does not skip ahead to them.
	RealTime bool
	// awaitedTimers counts the pending timers that make Busy true.
	awaitedTimers int
}

// Options holds the settings that a scenario gives a Pod in addition to its API object.
type Options struct {
	IPs      []netip.Addr // the addresses to request
	NotReady bool         // the Pod stays unready
	NoAdd    bool         // the Pod is not started, so it gets no CNI ADD
}

// podState is the kubelet's runtime state for one Pod.
type podState[N comparable] struct {
	key, node  string
	uid        types.UID // UID of the Pod object at the last Look
	prepared   bool      // options apply to the next Pod with this key
	options    Options
	manual     bool // started and stopped by the scenario only
	hostNet    bool
	sandbox    *Sandbox[N]
	backoff    time.Duration
	retryTimer boundary.Timer
	starting   bool
	// hostPorts are the ports that a hostNetwork Pod serves on its node.
	hostPorts []kube.PodPort
	// ports is nil unless the Pod's processes have been started.
	ports     *portState
	processes processState
}

// Sandbox is a Pod sandbox: its network namespace, one of its interfaces, and the CNI result for that interface. Each
// secondary interface has another Sandbox value with the same ID.
type Sandbox[N comparable] struct {
	ID, Pod, Node string
	UID           types.UID // the Pod's UID as the kubelet knows it; see uidOf
	Ifname        string
	// Conf is the CNI configuration in JSON, without the Shell's additions; "" for the default
	Conf             string
	Net              N                   // zero after the node has gone down
	Result           *boundary.CNIResult // nil until an ADD has succeeded
	startedByKubelet bool                // false if a scenario step created the sandbox
	deleting         bool
	ended            bool // a scenario step issued a DEL or GC, which implies that the processes have exited
	order            int  // creation sequence number
	// secondaries are the secondary interfaces, in the order in which they were added.
	secondaries []*Sandbox[N]
	removed     bool // DEL has succeeded for this interface; secondaries may remain
	ports       *portState
}

// Addresses returns the IP addresses that CNI assigned to s.
func (s *Sandbox[N]) Addresses() []netip.Addr {
	var out []netip.Addr
	if s.Result != nil {
		for _, p := range s.Result.IPs {
			out = append(out, p.Addr())
		}
	}
	return out
}

// removeSecondary removes the given interface from the sandbox's list of secondary interfaces.
func (s *Sandbox[N]) removeSecondary(o *Sandbox[N]) {
	s.secondaries = slices.DeleteFunc(s.secondaries, func(x *Sandbox[N]) bool { return x == o })
}

// Lost reports whether the sandbox has no network namespace, which is the case after its node has gone down.
func (s *Sandbox[N]) Lost() bool {
	var none N
	return s.Net == none
}

// Runs reports whether the sandbox is in use: its namespace exists, its CNI ADD has succeeded, and its teardown has not
// begun.
func (s *Sandbox[N]) Runs() bool { return !s.Lost() && s.Result != nil && !s.deleting && !s.ended }

// Bounds of the exponential backoff for failed CNI calls.
const (
	initialRetryBackoff = time.Second
	maxRetryBackoff     = time.Minute
)

// New returns a Kubelet without Pods that runs in the given environment.
func New[N comparable](shell Shell[N]) *Kubelet[N] {
	return &Kubelet[N]{
		shell:          shell,
		pods:           map[string]*podState[N]{},
		sandboxesByID:  map[string]*Sandbox[N]{},
		hostPodsByNode: map[string][]*podState[N]{},
	}
}

// Len returns the number of Pods that the Kubelet tracks.
func (k *Kubelet[N]) Len() int { return len(k.pods) }

// ensurePod returns the state of the Pod with the given key, and creates it if necessary.
func (k *Kubelet[N]) ensurePod(key string) *podState[N] {
	r := k.pods[key]
	if r == nil {
		r = &podState[N]{key: key}
		k.pods[key] = r
		k.sortedKeys = nil
	}
	return r
}

// keys returns the sorted keys of all tracked Pods. The caller must not modify the result.
func (k *Kubelet[N]) keys() []string {
	if k.sortedKeys == nil {
		k.sortedKeys = slices.Sorted(maps.Keys(k.pods))
	}
	return k.sortedKeys
}

// Pod returns the API object of the Pod with the given key, or nil if it does not exist.
func (k *Kubelet[N]) Pod(key string) (found *corev1.Pod) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		if o, err := c.Get(kube.KindPod, ns, name); err == nil {
			found, _ = o.(*corev1.Pod)
		}
	})
	return found
}

// Look reconciles the Pod with the given key (namespace/name): it starts, terminates or stops the Pod to match its API
// object. Call it whenever that object changes.
func (k *Kubelet[N]) Look(key string) {
	object := k.Pod(key)
	r := k.pods[key]
	if object == nil {
		if r != nil {
			k.stop(r)
			delete(k.pods, key)
			k.sortedKeys = nil
		}
		return
	}
	if r != nil && r.uid != "" && r.uid != object.UID {
		r = k.replacePod(r)
	}
	node := object.Spec.NodeName
	exists, up, _ := k.shell.Node(node)
	terminates := false
	if object.DeletionTimestamp != nil {
		k.shell.API(func(c *kube.Cluster) { terminates = c.Terminates(object) })
	}
	if !exists {
		if node != "" {
			k.recordWarning("pod-garbage-collector", key, "NodeNotFound", "There is no node "+node+" to run it")
		}
		return
	}
	if r == nil {
		r = k.ensurePod(key)
	}
	r.uid = object.UID
	r.node = node
	r.prepared = false
	if terminates {
		if up {
			k.terminate(r, object)
		}
		return
	}
	k.awaitAvailable(r, object)
	controlledByScenario := r.manual || r.options.NoAdd
	alreadyAttempted := r.sandbox != nil || r.starting || r.retryTimer != nil
	if !up || controlledByScenario || alreadyAttempted {
		return
	}
	held := false
	k.shell.API(func(c *kube.Cluster) { held = c.Holds(object) })
	switch {
	case object.Status.Phase == corev1.PodSucceeded, object.Status.Phase == corev1.PodFailed:
	case held:
		r.retryTimer = k.shell.Later(initialRetryBackoff, "retry "+key, func() { k.retry(r) })
	case object.Spec.HostNetwork:
		k.startOnHost(r, object)
	default:
		k.start(r)
	}
}

// replacePod handles a Pod that was recreated with the same name but another UID. It stops the old Pod, and returns
// fresh state for the new Pod. The state keeps any options that Prepare has set for the new Pod.
func (k *Kubelet[N]) replacePod(old *podState[N]) *podState[N] {
	k.stop(old)
	r := &podState[N]{key: old.key}
	if old.prepared {
		r.options = old.options
	}
	k.pods[r.key] = r
	k.sortedKeys = nil
	return r
}

// startOnHost starts a hostNetwork Pod, unless it is already running.
func (k *Kubelet[N]) startOnHost(r *podState[N], object *corev1.Pod) {
	if r.hostNet {
		return
	}
	r.hostNet = true
	r.hostPorts = Served(object)
	r.ports = newPortState(r.key, object)
	k.hostPodsByNode[r.node] = append(k.hostPodsByNode[r.node], r)
	k.shell.Serve(r.node, r.key, r.hostPorts)
	k.run(r, k.shell.Addresses(r.node), func() bool { return true })
}

// closeOnHost stops the servers of a hostNetwork Pod. It then restarts the servers of the node's other hostNetwork
// Pods, because they may use the same ports.
func (k *Kubelet[N]) closeOnHost(r *podState[N]) {
	if len(r.hostPorts) == 0 {
		return
	}
	k.shell.Serve(r.node, "", r.hostPorts)
	r.hostPorts = nil
	k.removeHostPod(r)
	for _, key := range k.keys() {
		if o := k.pods[key]; o.node == r.node && len(o.hostPorts) > 0 {
			k.shell.Serve(o.node, o.key, o.hostPorts)
		}
	}
}

func (k *Kubelet[N]) removeHostPod(r *podState[N]) {
	k.hostPodsByNode[r.node] = slices.DeleteFunc(k.hostPodsByNode[r.node], func(o *podState[N]) bool { return o == r })
}

// uidOf returns the UID by which the kubelet knows a Pod. For a static Pod, this is the UID in the mirror annotation,
// which differs from the UID of the mirror Pod in the API.
func uidOf(pod *corev1.Pod) types.UID {
	if uid := pod.Annotations[corev1.MirrorPodAnnotationKey]; uid != "" {
		return types.UID(uid)
	}
	return pod.UID
}

func (k *Kubelet[N]) newSandbox(id, key, node, ifname string) *Sandbox[N] {
	k.sandboxCount++
	s := &Sandbox[N]{ID: id, Pod: key, Node: node, Ifname: ifname, order: k.sandboxCount}
	k.sandboxesByID[id] = s
	pod := k.Pod(key)
	if pod != nil {
		s.UID = uidOf(pod)
	}
	s.ports = newPortState(key, pod)
	k.shell.Make(s, k.portsToOpen(s.ports, pod))
	return s
}

// containerIDPrefix is the prefix of the container IDs that the Kubelet generates.
const containerIDPrefix = "kubelet-"

// start creates a sandbox for the given Pod, and calls CNI ADD. If the ADD succeeds, the Pod's processes are started.
// If it fails, a retry is scheduled.
func (k *Kubelet[N]) start(r *podState[N]) {
	r.starting = true
	k.lastContainerID++
	// Skip IDs that a ContainerAnnotation has taken.
	for k.sandboxesByID[fmt.Sprint(containerIDPrefix, k.lastContainerID)] != nil {
		k.lastContainerID++
	}
	id := fmt.Sprint(containerIDPrefix, k.lastContainerID)
	if pod := k.Pod(r.key); pod != nil && r.sandbox == nil {
		if given := pod.Annotations[ContainerAnnotation]; given != "" && k.sandboxesByID[given] == nil {
			id = given
		}
	}
	s := k.newSandbox(id, r.key, r.node, boundary.FirstInterface)
	r.sandbox = s
	s.startedByKubelet = true
	k.shell.Call(boundary.CNIAdd, s, func(reply boundary.CNIReply) {
		if k.sandboxesByID[s.ID] != s || s.Lost() {
			return // the node went away meanwhile
		}
		r.starting = false
		if k.pods[r.key] != r || r.sandbox != s {
			return // stopped meanwhile: the DEL follows the ADD
		}
		if reply.Err != nil {
			k.recordAddFailure(s, reply.Err)
			k.handleAddFailure(r, s)
			return
		}
		s.Result = reply.Result
		r.backoff = 0
		r.ports = s.ports
		k.run(r, s.Addresses(), func() bool { return !r.options.NotReady })
	})
}

// reportStatus writes the IPs and readiness of a Pod to the API. A Pod without IPs is never reported as ready.
func (k *Kubelet[N]) reportStatus(key string, ips []netip.Addr, ready bool) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		if err := c.SetPodIPs(ns, name, ips); err != nil {
			return // the Pod was deleted in the meantime
		}
		_ = c.SetPodReady(ns, name, ready && len(ips) > 0)
	})
}

func (k *Kubelet[N]) recordWarning(source, key, reason, message string) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		c.RecordEvent(source, boundary.Ref{Kind: string(kube.KindPod), Namespace: ns, Name: name}, "Warning", reason,
			message)
	})
}

// recordKubeletWarning records a warning Event about a Pod, with the kubelet of the given node as its source. It does
// nothing if the node cannot reach the API server.
func (k *Kubelet[N]) recordKubeletWarning(node, key, reason, message string) {
	if _, _, online := k.shell.Node(node); online && strings.Contains(key, "/") {
		k.recordWarning("kubelet/"+node, key, reason, message)
	}
}

// recordAddFailure records a FailedCreatePodSandBox Event for a failed CNI ADD.
func (k *Kubelet[N]) recordAddFailure(s *Sandbox[N], err error) {
	k.recordKubeletWarning(s.Node, s.Pod, "FailedCreatePodSandBox", "The sandbox could not be made: "+err.Error())
}

// handleAddFailure tears down a sandbox whose CNI ADD failed, and schedules a new attempt with exponential backoff.
func (k *Kubelet[N]) handleAddFailure(r *podState[N], s *Sandbox[N]) {
	r.sandbox = nil
	k.remove(s)
	r.backoff = min(max(2*r.backoff, initialRetryBackoff), maxRetryBackoff)
	r.retryTimer = k.shell.After(r.backoff, "retry "+r.key, func() { k.retry(r) })
}

func (k *Kubelet[N]) retry(r *podState[N]) {
	r.retryTimer = nil
	if k.pods[r.key] == r {
		k.Look(r.key)
	}
}

// stop kills the processes of a Pod, cancels its timers, and tears down its sandbox.
func (k *Kubelet[N]) stop(r *podState[N]) {
	k.stopTimer(r)
	r.starting = false
	k.killProcesses(r)
	k.closeOnHost(r)
	r.hostNet = false
	if s := r.sandbox; s != nil {
		r.sandbox = nil
		k.remove(s)
	}
}

func (k *Kubelet[N]) stopTimer(r *podState[N]) {
	if r.retryTimer != nil {
		r.retryTimer.Stop()
		r.retryTimer = nil
	}
}

// remove starts the teardown of a sandbox, unless the teardown has already begun. CNI DEL is called for each interface
// in reverse order of creation, and failed calls are retried. When all calls have succeeded, the network namespace is
// destroyed.
func (k *Kubelet[N]) remove(s *Sandbox[N]) {
	if s.deleting {
		return
	}
	s.deleting = true
	k.tryRemove(s, initialRetryBackoff)
}

// tryRemove makes one attempt to tear down a sandbox, by calling CNI DEL for each remaining interface. A failed call
// does not block the other interfaces, and is retried after the given backoff. If the node is down, the teardown is
// left to NodeUp.
func (k *Kubelet[N]) tryRemove(s *Sandbox[N], backoff time.Duration) {
	exists, up, _ := k.shell.Node(s.Node)
	if !exists || k.sandboxesByID[s.ID] != s {
		return
	}
	if !up {
		s.deleting = false // NodeUp will remove it
		return
	}
	left := slices.Clone(s.secondaries)
	slices.Reverse(left)
	if !s.removed {
		left = append(left, s)
	}
	k.removeEach(s, left, func() {
		if s.removed && len(s.secondaries) == 0 {
			k.forget(s)
			return
		}
		k.shell.After(backoff, "retry DEL "+s.ID, func() { k.tryRemove(s, min(2*backoff, maxRetryBackoff)) })
	})
}

func (k *Kubelet[N]) removeEach(s *Sandbox[N], left []*Sandbox[N], done func()) {
	if len(left) == 0 {
		done()
		return
	}
	iface := left[0]
	iface.Net = s.Net
	k.shell.Call(boundary.CNIDel, iface, func(reply boundary.CNIReply) {
		if k.sandboxesByID[s.ID] != s {
			return
		}
		switch {
		case reply.Err != nil:
			s.ports.keepServing()
			message := "The sandbox could not be taken down: " + reply.Err.Error()
			k.recordKubeletWarning(s.Node, s.Pod, "FailedKillPod", message)
		case iface == s:
			s.removed = true
		default:
			s.removeSecondary(iface)
		}
		k.removeEach(s, left[1:], done)
	})
}

// forget stops tracking a sandbox whose interfaces are all deleted, and destroys its network namespace.
func (k *Kubelet[N]) forget(s *Sandbox[N]) {
	delete(k.sandboxesByID, s.ID)
	if !s.Lost() {
		k.shell.Drop(s)
	}
}

// NodeDown handles a node that has lost power: it discards the network namespaces, processes and timers of the node's
// Pods. The sandboxes get their CNI DEL in NodeUp.
func (k *Kubelet[N]) NodeDown(node string) {
	var none N
	for _, s := range k.Sandboxes() {
		if s.Node == node {
			k.shell.Drop(s)
			s.Net = none
			s.deleting = false
		}
	}
	for _, key := range k.keys() {
		if r := k.pods[key]; r.node == node {
			k.stopTimer(r)
			k.cancelProcessTimers(r)
			k.removeHostPod(r)
			r.processes = processState{}
			r.ports = nil
			r.hostNet = false
			r.starting = false
			r.sandbox = nil // NodeUp sends its DEL
		}
	}
}

// NodeUp handles a node that has booted. It tears down the sandboxes left from the previous boot, and returns the keys
// of the node's Pods. The caller must pass each key to Look to restart the Pod.
func (k *Kubelet[N]) NodeUp(node string) (pods []string) {
	for _, id := range slices.Sorted(maps.Keys(k.sandboxesByID)) {
		if s := k.sandboxesByID[id]; s.Node == node {
			k.remove(s)
		}
	}
	for _, key := range k.keys() {
		if k.pods[key].node == node {
			pods = append(pods, key)
		}
	}
	return pods
}
