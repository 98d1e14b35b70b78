// Package dryrun computes the changes that an agent would make if it restarted now. Restart runs a real agent against a
// fake switch and host, which record its writes instead of applying them.
package dryrun

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/boundary/routerprobe"
	"towtank/agent/config"
	"towtank/datapath"
	"towtank/sim/schedule"
)

// Node is the input of a dry run: the agent's configuration, the state of its node, and the Kubernetes objects.
type Node struct {
	Config   *config.Config
	Features datapath.Features
	Now      func() time.Time
	// Switch and Host are the objects on the node.
	Switch, Host []datapath.Object
	// Facts calls handle with the events for the node's ports, links and addresses.
	Facts func(handle func(any))
	// Objects and Members are what the agent receives from the API server and by gossip.
	Objects Objects
	Members boundary.MembersEvent

	// Late, if set, is the kind of the watch that syncs last, once the agent has finished all work that does not need
	// that watch.
	Late string
	// ProbeRouter, if set, returns the results of the agent's probes of a router.
	ProbeRouter func(routerprobe.NextHop) []routerprobe.Result
}

// Objects has Kubernetes objects by namespace/name, or by name if they are cluster-scoped.
type Objects struct {
	Services        map[string]*corev1.Service
	Slices          map[string]*discoveryv1.EndpointSlice
	Nodes           map[string]*corev1.Node
	Pods            map[string]*corev1.Pod // only the Pods of the agent's node
	Peers           map[string]*corev1.Pod // see boundary.KindPeerPod
	Namespaces      map[string]*corev1.Namespace
	Egresses        map[string]*v1beta1.Egress
	EgressGroups    map[string]*v1beta1.EgressGroup
	Pools           map[string]*v1beta1.ExternalIPPool
	IPPools         map[string]*v1beta1.IPPool
	NetworkPolicies map[string]*networkingv1.NetworkPolicy
	ClusterPolicies map[string]*policyv1beta1.ClusterNetworkPolicy
}

// Restart returns the datapath operations that an agent would apply if it started on node n now. There are none if the
// previous agent left the node in the correct state.
func Restart(n Node) ([]datapath.Op, error) {
	d := &drySwitch{Node: n}
	var loop *agent.Loop
	peers := func(on bool) {
		if on {
			d.later(func() { sendObjects(n.Objects.Peers, boundary.KindPeerPod, loop.Handle) })
		}
	}
	seams := agent.Seams{
		Switch: d, Host: dryHost{d}, Cluster: dryCluster{}, IPAM: dryIPAM{}, Members: dryMembers{},
		Clock: dryClock{n.Now}, WatchPeers: peers,
		Post: d.later, Log: logr.Discard(), Claim: func([]boundary.Claim) {},
	}
	if n.ProbeRouter != nil {
		seams.WatchRouter = d.watchRouter
	}
	loop, err := agent.New(n.Config, seams)
	if err != nil {
		return nil, err
	}
	loop.Start()
	n.Facts(loop.Handle)
	var lateEvents []any
	handle := func(ev any) {
		if late := n.Late; late != "" && kindOf(ev) == late {
			lateEvents = append(lateEvents, ev)
		} else {
			loop.Handle(ev)
		}
	}
	n.sendInputs(handle)
	if err := d.drain(); err != nil {
		return nil, err
	}
	for _, ev := range lateEvents {
		loop.Handle(ev)
	}
	if err := d.drain(); err != nil {
		return nil, err
	}
	return d.ops, nil
}

// kindOf returns the kind of the watch that delivers the event ev, or "" if ev comes from no watch.
func kindOf(ev any) string {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		return e.Kind
	case boundary.SyncedEvent:
		return e.Kind
	}
	return ""
}

// sendInputs passes the Kubernetes objects and the gossip members to the function handle, as the events that a
// starting agent receives.
func (n Node) sendInputs(handle func(any)) {
	t := n.Objects
	sendObjects(t.Services, boundary.KindService, handle)
	sendObjects(t.Slices, boundary.KindEndpointSlice, handle)
	sendObjects(t.Nodes, boundary.KindNode, handle)
	sendObjects(t.Pods, boundary.KindPod, handle)
	sendObjects(t.Namespaces, boundary.KindNamespace, handle)
	sendObjects(t.Egresses, boundary.KindEgress, handle)
	sendObjects(t.Pools, boundary.KindExternalIPPool, handle)
	sendObjects(t.IPPools, boundary.KindIPPool, handle)
	sendObjects(t.NetworkPolicies, boundary.KindNetworkPolicy, handle)
	if n.Config.ByGroup() {
		sendObjects(t.EgressGroups, boundary.KindEgressGroup, handle)
	}
	handle(n.Members)
	sendObjects(t.ClusterPolicies, boundary.KindClusterNetworkPolicy, handle)
}

// sendObjects calls handle with an ObjectEvent for each object in m, sorted by key, and then with the SyncedEvent for
// kind.
func sendObjects[T runtime.Object](m map[string]T, kind string, handle func(any)) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		handle(boundary.ObjectEvent{Kind: kind, Key: k, Object: m[k]})
	}
	handle(boundary.SyncedEvent{Kind: kind})
}

// drySwitch implements datapath.Switch for a dry run. Dump returns Node.Switch, and Apply only records the ops. It also
// holds the run's event queue.
type drySwitch struct {
	Node
	queue []func()
	ops   []datapath.Op
}

func (d *drySwitch) Features() datapath.Features { return d.Node.Features }

// Apply records the ops, and reports success.
func (d *drySwitch) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	d.ops = append(d.ops, ops...)
	d.later(func() { done(datapath.AllResults(len(ops), datapath.Done, nil)) })
}

// watchRouter implements routerprobe.Watcher. It reports all results at once, because no time passes in a dry run.
func (d *drySwitch) watchRouter(hop routerprobe.NextHop, _ time.Duration, report func(routerprobe.Result)) func() {
	isStopped := false
	d.later(func() {
		if !isStopped {
			for _, result := range d.Node.ProbeRouter(hop) {
				report(result)
			}
		}
	})
	return func() { isStopped = true }
}

func (d *drySwitch) later(f func()) { d.queue = append(d.queue, f) }

// drain runs the queued work until none is left.
func (d *drySwitch) drain() error {
	for i := 0; i < len(d.queue); i++ {
		if i == schedule.Livelock {
			return schedule.ErrLivelock
		}
		d.queue[i]()
	}
	d.queue = nil
	return nil
}

func (d *drySwitch) Dump(done func([]datapath.Object, error)) {
	d.later(func() { done(d.Switch, nil) })
}

func (d *drySwitch) FlushConntrack(_ []datapath.Tuple, done func(error)) {
	d.later(func() { done(nil) })
}

func (d *drySwitch) DumpConntrack(_ []uint16, done func([]datapath.ConntrackEntry, error)) {
	d.later(func() { done(nil, nil) })
}

func (d *drySwitch) ResolveTunnel(_ []netip.Addr, done func(error)) { d.later(func() { done(nil) }) }

type dryHost struct{ *drySwitch }

func (d dryHost) Dump(done func([]datapath.Object, error)) { d.later(func() { done(d.Host, nil) }) }

func (d dryHost) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	d.later(func() { done(nil, nil) })
}

func (d dryHost) Announce(_ []datapath.Announcement, done func(error)) {
	d.later(func() { done(nil) })
}

func (d dryHost) Check(_ datapath.Object, done func(error)) { d.later(func() { done(nil) }) }

type dryCluster struct{}

var errDry = errors.New("a dry run writes nothing")

func (dryCluster) UpdateStatus(runtime.Object, func(runtime.Object, error)) {}

func (dryCluster) Update(runtime.Object, func(runtime.Object, error)) {}

func (dryCluster) Create(runtime.Object, func(runtime.Object, error)) {}

func (dryCluster) Get(_, _, _ string, done func(runtime.Object, error)) { done(nil, errDry) }

func (dryCluster) Record(boundary.Ref, string, string, string) {}

type dryIPAM struct{}

func (dryIPAM) Add(_ boundary.Attachment, done func([]netip.Prefix, error)) { done(nil, errDry) }

func (dryIPAM) Del(boundary.Attachment, func(error)) {}

func (dryIPAM) GC([]boundary.Attachment, []netip.Addr, func(error)) {}

type dryMembers struct{}

func (dryMembers) SetPeers(map[string]netip.Addr) {}

func (dryMembers) Leave() {}

type dryClock struct{ now func() time.Time }

func (c dryClock) Now() time.Time { return c.now() }

// AfterFunc starts no timer: in a dry run no time passes.
func (c dryClock) AfterFunc(time.Duration, boundary.TimerClass, func()) boundary.Timer {
	return dryTimer{}
}

type dryTimer struct{}

func (dryTimer) Stop() {}
