// Package lbstream implements a stream through a cloud's load balancer, on any backend.
//
// No balancer runs. A Stream keeps ordinary streams to the node port and the health check of every node, and follows
// the Node objects. When it stops, package balancer decides which nodes may have been targets at each moment. Only the
// connections to those nodes count.
package lbstream

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"

	"towtank/scenarios/runner/balancer"
	"towtank/sim"
	"towtank/sim/kube"
)

// Cluster is the part of a backend that a Stream reads.
type Cluster interface {
	// Now returns the backend's time. It is also called while the API is locked.
	Now() time.Duration
	// API calls f with exclusive access to the Kubernetes API.
	API(f func(*kube.Cluster))
}

// Dial describes one ordinary stream to a node.
type Dial struct {
	Node string
	Addr netip.Addr
	// CheckPort is the TCP port of a health check, or 0 for the node port that gets the traffic.
	CheckPort uint16
	// HTTP is set if the stream requests /healthz.
	HTTP  bool
	Every time.Duration
}

// Sample is the result of one connection of an ordinary stream.
type Sample struct {
	sim.Result
	// Partly is set if the connection was lost, but one to another endpoint would have got a reply.
	Partly bool
}

// A StopFunc stops an ordinary stream, and returns its samples.
type StopFunc func() []Sample

// Simulated adapts a stream of the simulator to the given node. It makes the stream send only after the writes of that
// node's agent, because sending to every node after every write would cost time in proportion to the nodes squared.
func Simulated(s *sim.Stream, node *sim.Node) StopFunc {
	s.Node = node
	return func() (samples []Sample) {
		s.Stop()
		for _, worst := range s.Worst {
			samples = append(samples, Sample(worst))
		}
		return samples
	}
}

// Config describes a Stream.
type Config struct {
	Cluster  Cluster
	Balancer balancer.Balancer
	Service  *corev1.Service
	// Every is the interval between two connections to a node.
	Every time.Duration
	// Start starts an ordinary stream, which sends at once.
	Start func(Dial) StopFunc
}

// maxCheckInterval is the longest interval at which a Stream samples a health check.
const maxCheckInterval = time.Second

// Stream is a running stream through a balancer.
type Stream struct {
	cfg   Config
	began time.Duration
	// nodes has the nodes that the Stream dials, in the order of the calls of AddNode.
	nodes []*node

	// The API's observer writes the remaining fields, so they may be used only inside Cluster.API, or after Stop.
	hasStopped    bool
	registrations map[string]*balancer.Node // by the node's name, without answers
	deletions     []deletion
	isDeleted     map[types.UID]bool
	// wasExcluded has the names of the nodes that had the label which excludes them from balancers, at any time.
	wasExcluded map[string]bool
}

// node has the ordinary streams to one node.
type node struct {
	name string
	addr netip.Addr
	// stops end the streams to addr, and add their samples to traffic and checks.
	stops           []func()
	traffic, checks []Sample
}

// deletion is the start of the deletion of one of the Service's Pods.
type deletion struct {
	at  time.Duration
	pod *corev1.Pod
	// minReady is the minReadySeconds of the Pod's workload. Stop sets it.
	minReady int
}

// forever is the end of a registration that has not ended.
const forever = time.Duration(1<<63 - 1)

// Start starts a stream that dials no node yet. Call AddNode for each node.
func Start(cfg Config) *Stream {
	s := &Stream{
		cfg:           cfg,
		began:         cfg.Cluster.Now(),
		registrations: map[string]*balancer.Node{},
		isDeleted:     map[types.UID]bool{},
		wasExcluded:   map[string]bool{},
	}
	cfg.Cluster.API(func(k *kube.Cluster) {
		for _, o := range k.List(kube.KindNode) {
			n := o.(*corev1.Node)
			s.recordExclusion(n)
			if cfg.Balancer.Registers(n) {
				s.registrations[n.Name] = &balancer.Node{Registered: []balancer.Span{{To: forever}}, WasRegistered: true}
			}
		}
		k.AddObserver(s.observe)
	})
	return s
}

func (s *Stream) now() time.Duration { return s.cfg.Cluster.Now() - s.began }

// observe records the changes of Nodes, and the deletions of the Service's Pods.
func (s *Stream) observe(e kube.Event) {
	if s.hasStopped {
		return
	}
	switch o := e.Object.(type) {
	case *corev1.Node:
		s.recordExclusion(o)
		s.setRegistered(o.Name, e.Type != kube.Deleted && s.cfg.Balancer.Registers(o))
	case *corev1.Pod:
		isEnding := e.Type == kube.Deleted || o.DeletionTimestamp != nil
		if isEnding && !s.isDeleted[o.UID] && s.selects(o) {
			s.isDeleted[o.UID] = true
			s.deletions = append(s.deletions, deletion{at: s.now(), pod: o})
		}
	}
}

func (s *Stream) recordExclusion(n *corev1.Node) {
	if _, isExcluded := n.Labels[corev1.LabelNodeExcludeBalancers]; isExcluded {
		s.wasExcluded[n.Name] = true
	}
}

// minReadyOf returns the minReadySeconds of the workload that owns the Pod, or 0 if there is no such workload.
func minReadyOf(k *kube.Cluster, pod *corev1.Pod) int {
	ref := metav1.GetControllerOf(pod)
	for ref != nil {
		owner, _ := k.Get(kube.Kind(ref.Kind), pod.Namespace, ref.Name) // a missing owner matches no case
		ref = nil
		switch w := owner.(type) {
		case *appsv1.Deployment:
			return int(w.Spec.MinReadySeconds)
		case *appsv1.StatefulSet:
			return int(w.Spec.MinReadySeconds)
		case *appsv1.DaemonSet:
			return int(w.Spec.MinReadySeconds)
		case *appsv1.ReplicaSet:
			if deployment := metav1.GetControllerOf(w); deployment != nil && deployment.Kind == "Deployment" {
				ref = deployment
			}
		}
	}
	return 0
}

func (s *Stream) selects(pod *corev1.Pod) bool {
	svc := s.cfg.Service
	selector := labels.SelectorFromValidatedSet(svc.Spec.Selector)
	return pod.Namespace == svc.Namespace && !selector.Empty() && selector.Matches(labels.Set(pod.Labels))
}

func (s *Stream) setRegistered(name string, isRegistered bool) {
	if s.registrations[name] == nil {
		s.registrations[name] = &balancer.Node{}
	}
	n := s.registrations[name]
	last := len(n.Registered) - 1
	wasRegistered := last >= 0 && n.Registered[last].To == forever
	switch {
	case isRegistered && !wasRegistered:
		n.Registered = append(n.Registered, balancer.Span{From: s.now(), To: forever})
	case wasRegistered && !isRegistered:
		n.Registered[last].To = s.now()
	}
}

// AddNode starts to dial a node. If the Stream dials that node already, it only follows a change of the address.
func (s *Stream) AddNode(name string, addr netip.Addr) {
	i := slices.IndexFunc(s.nodes, func(n *node) bool { return n.name == name })
	if i < 0 {
		i = len(s.nodes)
		s.nodes = append(s.nodes, &node{name: name})
	}
	n := s.nodes[i]
	if n.addr == addr {
		return
	}
	n.stop()
	n.addr = addr
	s.dial(n, Dial{Node: name, Addr: addr, Every: s.cfg.Every}, &n.traffic)
	if check := s.cfg.Balancer.Check; check.Port != balancer.NodePort {
		s.dial(n, Dial{Node: name, Addr: addr, CheckPort: check.Port, HTTP: check.HTTP, Every: s.checkEvery()}, &n.checks)
	}
}

// checkEvery returns the interval at which the Stream samples the health checks.
func (s *Stream) checkEvery() time.Duration {
	if s.cfg.Balancer.Port == balancer.NodePort {
		return s.cfg.Every
	}
	return min(s.cfg.Every, s.cfg.Balancer.Interval, maxCheckInterval)
}

func (s *Stream) dial(n *node, d Dial, samples *[]Sample) {
	offset := s.now()
	stop := s.cfg.Start(d)
	n.stops = append(n.stops, func() {
		for _, sample := range stop() {
			sample.At += offset
			*samples = append(*samples, sample)
		}
	})
}

func (n *node) stop() {
	for _, stop := range n.stops {
		stop()
	}
	n.stops = nil
}

// Stop ends the stream, and returns what its clients would have experienced in the worst phase of the health checks.
func (s *Stream) Stop() Result {
	s.cfg.Cluster.API(func(k *kube.Cluster) {
		s.hasStopped = true
		for i, d := range s.deletions {
			s.deletions[i].minReady = minReadyOf(k, d.pod)
		}
	})
	// Real nodes are stopped one after the other, so only the samples up to now cover all of them.
	end := s.now() + 1
	for _, n := range s.nodes {
		n.stop()
	}
	for _, name := range slices.Sorted(maps.Keys(s.registrations)) {
		for i := range s.registrations[name].Registered {
			span := &s.registrations[name].Registered[i]
			span.To = min(span.To, end)
		}
	}
	return s.evaluate(end).result()
}
