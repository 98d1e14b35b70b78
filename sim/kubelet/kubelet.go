// Package kubelet is the kubelet and container runtime of every node: it makes sandboxes for Pods, calls CNI, and
// reports addresses and readiness. It only decides. It has no clock, goroutine, lock or network: a Shell has those,
// the simulator's in virtual time, and that of real nodes with namespaces of the kernel.
//
//	Pod object ──Look──▶ Kubelet ──Make, Call──▶ Shell ──▶ CNI ──answer──▶ Kubelet ──▶ status, Events of the Pod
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

// Shell is where a Kubelet acts. N is a network namespace; the zero N is none.
type Shell[N comparable] interface {
	// API runs f alone with the objects of the API.
	API(f func(k *kube.Cluster))
	// Node says whether there is a node of the name, whether it is up, and whether it reaches the API.
	Node(name string) (there, up, online bool)
	// Addresses are those of a node, as its kubelet reports them for Pods that use its network.
	Addresses(node string) []netip.Addr

	// Make makes the namespace of a sandbox, in which its Pod's ports are served.
	Make(s *Sandbox[N], ports []kube.PodPort)
	// Drop ends what Make made.
	Drop(s *Sandbox[N])
	// Serve has a Pod serve ports on the network of its node; nobody serves them there if pod is "", but for the node.
	Serve(node, pod string, ports []kube.PodPort)
	// Call makes a CNI call about a sandbox; done is called with the answer.
	Call(verb boundary.CNIVerb, s *Sandbox[N], done func(boundary.CNIReply))
	// After calls f once that time has passed; what names it.
	After(d time.Duration, what string, f func()) boundary.Timer
}

// Kubelet is for one goroutine, or one at a time.
type Kubelet[N comparable] struct {
	shell Shell[N]
	pods  map[string]*podState[N]
	// sortedKeys has the keys of pods, or is nil if they have changed.
	sortedKeys      []string
	sandboxesByID   map[string]*Sandbox[N]
	lastContainerID int // of the ids
	sandboxCount    int // how many sandboxes there were
	// hostPodsByNode has the running Pods with hostNetwork, by node.
	hostPodsByNode map[string][]*podState[N]
	// RealTime makes no timer of a Pod's life count as work, so that settling does not skip ahead to it.
	RealTime bool
	// awaitedTimers counts the timers that Busy reports.
	awaitedTimers int
}

// Options is what a scenario says of a Pod beyond its object.
type Options struct {
	IPs      []netip.Addr // asked for
	NotReady bool         // stays unready
	NoAdd    bool         // it is not started
}

// podState is a Pod that was started.
type podState[N comparable] struct {
	key, node  string
	uid        types.UID // of the Pod that was looked at last
	prepared   bool      // the options are those of the next Pod of this name
	options    Options
	manual     bool // started and stopped by the scenario only
	hostNet    bool
	sandbox    *Sandbox[N]
	backoff    time.Duration
	retryTimer boundary.Timer
	starting   bool
	// hostPorts are the ports that it serves on its node's network.
	hostPorts []kube.PodPort
	// ports is nil unless its processes were started.
	ports     *portState
	processes processState
}

// Sandbox is a container: its network namespace, and what CNI returned for it.
type Sandbox[N comparable] struct {
	ID, Pod, Node    string
	UID              types.UID // of the Pod, as kubelet knows it
	Ifname           string
	Conf             string              // network configuration as JSON, less what the shell adds; "": the node's own
	Net              N                   // zero: lost with its node
	Result           *boundary.CNIResult // nil until an ADD was answered
	startedByKubelet bool                // the kubelet has started it, and no step of a scenario
	deleting         bool
	ended            bool // a step of the scenario made a DEL or a GC: the processes have ended before
	order            int  // in which they were made
	// secondaries are secondary interfaces of the container, in the order in which they were added.
	secondaries []*Sandbox[N]
	removed     bool // by a DEL, while others are left
	ports       *portState
}

// Addresses are those that CNI gave.
func (s *Sandbox[N]) Addresses() []netip.Addr {
	var out []netip.Addr
	if s.Result != nil {
		for _, p := range s.Result.IPs {
			out = append(out, p.Addr())
		}
	}
	return out
}

// removeSecondary forgets a secondary interface.
func (s *Sandbox[N]) removeSecondary(o *Sandbox[N]) {
	s.secondaries = slices.DeleteFunc(s.secondaries, func(x *Sandbox[N]) bool { return x == o })
}

// Lost reports whether the namespace went with the node.
func (s *Sandbox[N]) Lost() bool {
	var none N
	return s.Net == none
}

// Runs reports whether the containers of a Pod have a network: they start when the ADD has been answered.
func (s *Sandbox[N]) Runs() bool { return !s.Lost() && s.Result != nil && !s.deleting && !s.ended }

// Limits of a retry: it waits twice as long each time.
const (
	initialRetryBackoff = time.Second
	maxRetryBackoff     = time.Minute
)

// New returns a Kubelet that knows no Pod.
func New[N comparable](shell Shell[N]) *Kubelet[N] {
	return &Kubelet[N]{
		shell: shell, pods: map[string]*podState[N]{}, sandboxesByID: map[string]*Sandbox[N]{}, hostPodsByNode: map[string][]*podState[N]{},
	}
}

// Len returns how many Pods there are.
func (k *Kubelet[N]) Len() int { return len(k.pods) }

// ensurePod returns the record of a Pod, making it.
func (k *Kubelet[N]) ensurePod(key string) *podState[N] {
	r := k.pods[key]
	if r == nil {
		r = &podState[N]{key: key}
		k.pods[key] = r
		k.sortedKeys = nil
	}
	return r
}

// keys returns the keys of all Pods in order. Callers do not change the list.
func (k *Kubelet[N]) keys() []string {
	if k.sortedKeys == nil {
		k.sortedKeys = slices.Sorted(maps.Keys(k.pods))
	}
	return k.sortedKeys
}

// Pod returns the object of a Pod, nil if there is none.
func (k *Kubelet[N]) Pod(key string) (found *corev1.Pod) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		if o, err := c.Get(kube.KindPod, ns, name); err == nil {
			found, _ = o.(*corev1.Pod)
		}
	})
	return found
}

// Look brings what runs in line with a Pod object. It is called when that changed.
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
	if !up || r.manual || r.options.NoAdd || r.sandbox != nil || r.starting || r.retryTimer != nil {
		return
	}
	held := false
	k.shell.API(func(c *kube.Cluster) { held = c.Holds(object) })
	switch {
	case object.Status.Phase == corev1.PodSucceeded, object.Status.Phase == corev1.PodFailed:
	case held:
		r.retryTimer = k.later(initialRetryBackoff, "retry "+key, func() { k.retry(r) })
	case object.Spec.HostNetwork:
		k.startOnHost(r, object)
	default:
		k.start(r)
	}
}

// replacePod stops the Pod that had the name before, and returns a record for the new one.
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

// startOnHost starts a Pod that uses the network of its node.
func (k *Kubelet[N]) startOnHost(r *podState[N], object *corev1.Pod) {
	if r.hostNet {
		return
	}
	r.hostNet, r.hostPorts, r.ports = true, Served(object), newPortState(r.key, object)
	k.hostPodsByNode[r.node] = append(k.hostPodsByNode[r.node], r)
	k.shell.Serve(r.node, r.key, r.hostPorts)
	k.run(r, k.shell.Addresses(r.node), func() bool { return true })
}

// closeOnHost ends the servers of a Pod on its node's network. What else serves one of their ports there, serves it
// again.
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

// uidOf returns the UID by which kubelet knows a Pod. A static Pod has it from its file; the API server shows a mirror
// of it, with another one.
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

// containerIDPrefix begins the ids of containers that the kubelet starts. Scenarios give theirs other ids.
const containerIDPrefix = "kubelet-"

func (k *Kubelet[N]) start(r *podState[N]) {
	r.starting = true
	k.lastContainerID++
	for k.sandboxesByID[fmt.Sprint(containerIDPrefix, k.lastContainerID)] != nil { // by an annotation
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

// reportStatus writes a Pod's status.
func (k *Kubelet[N]) reportStatus(key string, ips []netip.Addr, ready bool) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		if err := c.SetPodIPs(ns, name, ips); err != nil {
			return // the Pod went meanwhile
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

// recordKubeletWarning records what a node's kubelet says about a Pod, if it reaches the API.
func (k *Kubelet[N]) recordKubeletWarning(node, key, reason, message string) {
	if _, _, online := k.shell.Node(node); online && strings.Contains(key, "/") {
		k.recordWarning("kubelet/"+node, key, reason, message)
	}
}

// recordAddFailure records why a sandbox has no network.
func (k *Kubelet[N]) recordAddFailure(s *Sandbox[N], err error) {
	k.recordKubeletWarning(s.Node, s.Pod, "FailedCreatePodSandBox", "The sandbox could not be made: "+err.Error())
}

// handleAddFailure takes a sandbox down whose ADD failed, and has the next one tried later.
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

// stop takes a Pod's sandbox down.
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

// remove calls DEL for each interface of a sandbox until it succeeds, the last one first, then drops its namespace.
func (k *Kubelet[N]) remove(s *Sandbox[N]) {
	if s.deleting {
		return
	}
	s.deleting = true
	k.tryRemove(s, initialRetryBackoff)
}

// tryRemove calls DEL for each interface that is left. One that cannot be taken down does not keep the others.
func (k *Kubelet[N]) tryRemove(s *Sandbox[N], backoff time.Duration) {
	exists, up, _ := k.shell.Node(s.Node)
	if !exists || k.sandboxesByID[s.ID] != s {
		return
	}
	if !up {
		s.deleting = false // it is looked at again when the node is up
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
			k.recordKubeletWarning(s.Node, s.Pod, "FailedKillPod", "The sandbox could not be taken down: "+reply.Err.Error())
		case iface == s:
			s.removed = true
		default:
			s.removeSecondary(iface)
		}
		k.removeEach(s, left[1:], done)
	})
}

// forget drops a sandbox that CNI has let go.
func (k *Kubelet[N]) forget(s *Sandbox[N]) {
	delete(k.sandboxesByID, s.ID)
	if !s.Lost() {
		k.shell.Drop(s)
	}
}

// NodeDown loses what ran on a node.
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
			r.sandbox = nil // its DEL comes when the node is up
		}
	}
}

// NodeUp takes down what is left of the sandboxes of the last boot, and returns the Pods to look at: each starts anew.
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
