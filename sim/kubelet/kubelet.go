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
	pods  map[string]*pod[N]
	// sorted has the keys of pods, or is nil if they have changed.
	sorted []string
	byID   map[string]*Sandbox[N]
	next   int // of the ids
	made   int // how many sandboxes there were
	// onHost has the running Pods with hostNetwork, by node.
	onHost map[string][]*pod[N]
	// RealTime makes no timer of a Pod's life count as work, so that settling does not skip ahead to it.
	RealTime bool
	// awaited counts the timers that Busy reports.
	awaited int
}

// Options is what a scenario says of a Pod beyond its object.
type Options struct {
	IPs      []netip.Addr // asked for
	NotReady bool         // stays unready
	NoAdd    bool         // it is not started
}

// pod is a Pod that was started.
type pod[N comparable] struct {
	key, node string
	uid       types.UID // of the Pod that was looked at last
	prepared  bool      // the options are those of the next Pod of this name
	options   Options
	manual    bool // started and stopped by the scenario only
	hostNet   bool
	sandbox   *Sandbox[N]
	backoff   time.Duration
	timer     boundary.Timer
	starting  bool
	// open are the ports that it serves on its node's network.
	open []kube.PodPort
	// ports is nil unless its processes were started.
	ports *ports
	life  life
}

// Sandbox is a container: its network namespace, and what CNI returned for it.
type Sandbox[N comparable] struct {
	ID, Pod, Node string
	UID           types.UID // of the Pod, as kubelet knows it
	Ifname        string
	Conf          string              // network configuration as JSON, less what the shell adds; "": the node's own
	Net           N                   // zero: lost with its node
	Result        *boundary.CNIResult // nil until an ADD was answered
	own           bool                // the kubelet has started it, and no step of a scenario
	deleting      bool
	ended         bool // a step of the scenario made a DEL or a GC: the processes have ended before
	order         int  // in which they were made
	// others are secondary interfaces of the container, in the order in which they were added.
	others  []*Sandbox[N]
	removed bool // by a DEL, while others are left
	ports   *ports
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

// without forgets a secondary interface.
func (s *Sandbox[N]) without(o *Sandbox[N]) {
	s.others = slices.DeleteFunc(s.others, func(x *Sandbox[N]) bool { return x == o })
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
	firstRetry = time.Second
	lastRetry  = time.Minute
)

// New returns a Kubelet that knows no Pod.
func New[N comparable](shell Shell[N]) *Kubelet[N] {
	return &Kubelet[N]{
		shell: shell, pods: map[string]*pod[N]{}, byID: map[string]*Sandbox[N]{}, onHost: map[string][]*pod[N]{},
	}
}

// Len returns how many Pods there are.
func (k *Kubelet[N]) Len() int { return len(k.pods) }

// of returns the record of a Pod, making it.
func (k *Kubelet[N]) of(key string) *pod[N] {
	r := k.pods[key]
	if r == nil {
		r = &pod[N]{key: key}
		k.pods[key] = r
		k.sorted = nil
	}
	return r
}

// keys returns the keys of all Pods in order. Callers do not change the list.
func (k *Kubelet[N]) keys() []string {
	if k.sorted == nil {
		k.sorted = slices.Sorted(maps.Keys(k.pods))
	}
	return k.sorted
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
			k.sorted = nil
		}
		return
	}
	if r != nil && r.uid != "" && r.uid != object.UID {
		r = k.replaced(r)
	}
	node := object.Spec.NodeName
	there, up, _ := k.shell.Node(node)
	terminates := false
	if object.DeletionTimestamp != nil {
		k.shell.API(func(c *kube.Cluster) { terminates = c.Terminates(object) })
	}
	if !there {
		if node != "" {
			k.record("pod-garbage-collector", key, "NodeNotFound", "There is no node "+node+" to run it")
		}
		return
	}
	if r == nil {
		r = k.of(key)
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
	if !up || r.manual || r.options.NoAdd || r.sandbox != nil || r.starting || r.timer != nil {
		return
	}
	held := false
	k.shell.API(func(c *kube.Cluster) { held = c.Holds(object) })
	switch {
	case object.Status.Phase == corev1.PodSucceeded, object.Status.Phase == corev1.PodFailed:
	case held:
		r.timer = k.later(firstRetry, "retry "+key, func() { k.retry(r) })
	case object.Spec.HostNetwork:
		k.startOnHost(r, object)
	default:
		k.start(r)
	}
}

// replaced stops the Pod that had the name before, and returns a record for the new one.
func (k *Kubelet[N]) replaced(old *pod[N]) *pod[N] {
	k.stop(old)
	r := &pod[N]{key: old.key}
	if old.prepared {
		r.options = old.options
	}
	k.pods[r.key] = r
	k.sorted = nil
	return r
}

// startOnHost starts a Pod that uses the network of its node.
func (k *Kubelet[N]) startOnHost(r *pod[N], object *corev1.Pod) {
	if r.hostNet {
		return
	}
	r.hostNet, r.open, r.ports = true, Served(object), portsOf(r.key, object)
	k.onHost[r.node] = append(k.onHost[r.node], r)
	k.shell.Serve(r.node, r.key, r.open)
	k.run(r, k.shell.Addresses(r.node), func() bool { return true })
}

// closeOnHost ends the servers of a Pod on its node's network. What else serves one of their ports there, serves it
// again.
func (k *Kubelet[N]) closeOnHost(r *pod[N]) {
	if len(r.open) == 0 {
		return
	}
	k.shell.Serve(r.node, "", r.open)
	r.open = nil
	k.leaveHost(r)
	for _, key := range k.keys() {
		if o := k.pods[key]; o.node == r.node && len(o.open) > 0 {
			k.shell.Serve(o.node, o.key, o.open)
		}
	}
}

func (k *Kubelet[N]) leaveHost(r *pod[N]) {
	k.onHost[r.node] = slices.DeleteFunc(k.onHost[r.node], func(o *pod[N]) bool { return o == r })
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
	k.made++
	s := &Sandbox[N]{ID: id, Pod: key, Node: node, Ifname: ifname, order: k.made}
	k.byID[id] = s
	pod := k.Pod(key)
	if pod != nil {
		s.UID = uidOf(pod)
	}
	s.ports = portsOf(key, pod)
	k.shell.Make(s, k.toOpen(s.ports, pod))
	return s
}

// ownPrefix begins the ids of containers that the kubelet starts. Scenarios give theirs other ids.
const ownPrefix = "kubelet-"

func (k *Kubelet[N]) start(r *pod[N]) {
	r.starting = true
	k.next++
	for k.byID[fmt.Sprint(ownPrefix, k.next)] != nil { // by an annotation
		k.next++
	}
	id := fmt.Sprint(ownPrefix, k.next)
	if pod := k.Pod(r.key); pod != nil && r.sandbox == nil {
		if given := pod.Annotations[ContainerAnnotation]; given != "" && k.byID[given] == nil {
			id = given
		}
	}
	s := k.newSandbox(id, r.key, r.node, boundary.FirstInterface)
	r.sandbox = s
	s.own = true
	k.shell.Call(boundary.CNIAdd, s, func(reply boundary.CNIReply) {
		if k.byID[s.ID] != s || s.Lost() {
			return // the node went away meanwhile
		}
		r.starting = false
		if k.pods[r.key] != r || r.sandbox != s {
			return // stopped meanwhile: the DEL follows the ADD
		}
		if reply.Err != nil {
			k.refused(s, reply.Err)
			k.failed(r, s)
			return
		}
		s.Result = reply.Result
		r.backoff = 0
		r.ports = s.ports
		k.run(r, s.Addresses(), func() bool { return !r.options.NotReady })
	})
}

// report writes a Pod's status.
func (k *Kubelet[N]) report(key string, ips []netip.Addr, ready bool) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		if err := c.SetPodIPs(ns, name, ips); err != nil {
			return // the Pod went meanwhile
		}
		_ = c.SetPodReady(ns, name, ready && len(ips) > 0)
	})
}

func (k *Kubelet[N]) record(source, key, reason, message string) {
	ns, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) {
		c.RecordEvent(source, boundary.Ref{Kind: string(kube.KindPod), Namespace: ns, Name: name}, "Warning", reason,
			message)
	})
}

// event records what a node's kubelet says about a Pod, if it reaches the API.
func (k *Kubelet[N]) event(node, key, reason, message string) {
	if _, _, online := k.shell.Node(node); online && strings.Contains(key, "/") {
		k.record("kubelet/"+node, key, reason, message)
	}
}

// refused records why a sandbox has no network.
func (k *Kubelet[N]) refused(s *Sandbox[N], err error) {
	k.event(s.Node, s.Pod, "FailedCreatePodSandBox", "The sandbox could not be made: "+err.Error())
}

// failed takes a sandbox down whose ADD failed, and has the next one tried later.
func (k *Kubelet[N]) failed(r *pod[N], s *Sandbox[N]) {
	r.sandbox = nil
	k.remove(s)
	r.backoff = min(max(2*r.backoff, firstRetry), lastRetry)
	r.timer = k.shell.After(r.backoff, "retry "+r.key, func() { k.retry(r) })
}

func (k *Kubelet[N]) retry(r *pod[N]) {
	r.timer = nil
	if k.pods[r.key] == r {
		k.Look(r.key)
	}
}

// stop takes a Pod's sandbox down.
func (k *Kubelet[N]) stop(r *pod[N]) {
	k.stopTimer(r)
	r.starting = false
	k.endLife(r)
	k.closeOnHost(r)
	r.hostNet = false
	if s := r.sandbox; s != nil {
		r.sandbox = nil
		k.remove(s)
	}
}

func (k *Kubelet[N]) stopTimer(r *pod[N]) {
	if r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}
}

// remove calls DEL for each interface of a sandbox until it succeeds, the last one first, then drops its namespace.
func (k *Kubelet[N]) remove(s *Sandbox[N]) {
	if s.deleting {
		return
	}
	s.deleting = true
	k.tryRemove(s, firstRetry)
}

// tryRemove calls DEL for each interface that is left. One that cannot be taken down does not keep the others.
func (k *Kubelet[N]) tryRemove(s *Sandbox[N], backoff time.Duration) {
	there, up, _ := k.shell.Node(s.Node)
	if !there || k.byID[s.ID] != s {
		return
	}
	if !up {
		s.deleting = false // it is looked at again when the node is up
		return
	}
	left := slices.Clone(s.others)
	slices.Reverse(left)
	if !s.removed {
		left = append(left, s)
	}
	k.removeEach(s, left, func() {
		if s.removed && len(s.others) == 0 {
			k.forget(s)
			return
		}
		k.shell.After(backoff, "retry DEL "+s.ID, func() { k.tryRemove(s, min(2*backoff, lastRetry)) })
	})
}

func (k *Kubelet[N]) removeEach(s *Sandbox[N], left []*Sandbox[N], done func()) {
	if len(left) == 0 {
		done()
		return
	}
	i := left[0]
	i.Net = s.Net
	k.shell.Call(boundary.CNIDel, i, func(reply boundary.CNIReply) {
		if k.byID[s.ID] != s {
			return
		}
		switch {
		case reply.Err != nil:
			s.ports.outlive()
			k.event(s.Node, s.Pod, "FailedKillPod", "The sandbox could not be taken down: "+reply.Err.Error())
		case i == s:
			s.removed = true
		default:
			s.without(i)
		}
		k.removeEach(s, left[1:], done)
	})
}

// forget drops a sandbox that CNI has let go.
func (k *Kubelet[N]) forget(s *Sandbox[N]) {
	delete(k.byID, s.ID)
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
			k.cancel(r)
			k.leaveHost(r)
			r.life = life{}
			r.ports = nil
			r.hostNet = false
			r.starting = false
			r.sandbox = nil // its DEL comes when the node is up
		}
	}
}

// NodeUp takes down what is left of the sandboxes of the last boot, and returns the Pods to look at: each starts anew.
func (k *Kubelet[N]) NodeUp(node string) (pods []string) {
	for _, id := range slices.Sorted(maps.Keys(k.byID)) {
		if s := k.byID[id]; s.Node == node {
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
