package agent

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/host"
)

// largeCluster runs the agent of the first of many nodes. All nodes but the last are in one pool, and each address is
// claimed by the node that the hash prefers.
type largeCluster struct {
	loop    *Loop
	queue   []func()
	nodes   []*corev1.Node
	members boundary.MembersEvent
}

func newLargeCluster(tb testing.TB, nodes, egresses int) *largeCluster {
	c := &largeCluster{members: boundary.MembersEvent{Joined: true}}
	cfg := &config.Config{
		NodeName:    nodeName(0),
		TransportV4: netip.MustParsePrefix("172.18.0.1/16"),
		PodCIDRs:    []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")},
		Settings:    settings.Defaults(),
	}
	cfg.NetworkPolicy = config.PolicyOff
	fake := fakeNode{cluster: c}
	loop, err := New(cfg, Seams{
		Switch: fake, Host: fakeHost{fake}, Cluster: fake, IPAM: fake, Members: fake, Clock: fake,
		Post: fake.later, Log: logr.Discard(), Claim: func([]boundary.Claim) {},
	})
	if err != nil {
		tb.Fatal(err)
	}
	c.loop = loop
	loop.Start()
	c.addNodes(nodes)
	c.addEgresses(egresses)
	loop.Handle(datapath.PortEvent{Name: cfg.ToHost.Name, OFPort: uint32(cfg.ToHost.OFPort), Up: true})
	loop.Handle(datapath.PortEvent{Name: cfg.ToNodes.Name, OFPort: uint32(cfg.ToNodes.OFPort), Up: true})
	loop.Handle(datapath.LinkEvent{Name: cfg.ToHost.Name, Up: true, Present: true})
	for _, kind := range append(boundary.AgentKinds(false), state.Ports, state.Links, state.Addresses) {
		loop.Handle(boundary.SyncedEvent{Kind: kind})
	}
	c.handle(c.members)
	if !loop.Idle() {
		tb.Fatalf("the agent is not idle: %s %q", loop.Unready(), loop.Unsettled())
	}
	return c
}

func nodeName(i int) string { return fmt.Sprintf("n%04d", i) }

func (c *largeCluster) addNodes(count int) {
	for i := range count {
		node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: nodeName(i), Labels: map[string]string{}}}
		if i < count-1 {
			node.Labels["gateway"] = "yes"
		}
		node.Spec.PodCIDRs = []string{fmt.Sprintf("10.%d.%d.0/24", i/250, i%250)}
		address := fmt.Sprintf("172.18.%d.%d", i/250, i%250+1)
		node.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: address}}
		c.nodes = append(c.nodes, node)
		c.members.Alive = append(c.members.Alive, node.Name)
		c.loop.Handle(boundary.ObjectEvent{Kind: boundary.KindNode, Key: node.Name, Object: node})
	}
}

func (c *largeCluster) addEgresses(count int) {
	pool := &v1beta1.ExternalIPPool{ObjectMeta: metav1.ObjectMeta{Name: "pool"}}
	pool.Spec.NodeSelector.MatchLabels = map[string]string{"gateway": "yes"}
	c.loop.Handle(boundary.ObjectEvent{Kind: boundary.KindExternalIPPool, Key: pool.Name, Object: pool})
	gateways := c.members.Alive[:len(c.nodes)-1]
	ip := netip.MustParseAddr("172.18.100.0")
	for i := range count {
		ip = ip.Next()
		holder := state.ElectReporter(ip.String(), gateways)
		eg := &v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("e", i)}}
		eg.Spec = v1beta1.EgressSpec{EgressIP: ip.String(), ExternalIPPool: pool.Name}
		eg.Status = v1beta1.EgressStatus{EgressIP: ip.String(), EgressNode: holder}
		c.loop.Handle(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: eg.Name, Object: eg})
		c.members.Claims = append(c.members.Claims, boundary.Claim{IP: ip, Holder: holder, Term: 1, Revision: 1})
	}
}

// handle passes an event to the agent, and lets the agent finish its work.
func (c *largeCluster) handle(ev any) {
	c.loop.Handle(ev)
	for i := 0; i < len(c.queue); i++ {
		c.queue[i]()
	}
	c.queue = c.queue[:0]
}

// toggleReadiness makes the node with index i restart its agent, or be ready again.
func (c *largeCluster) toggleReadiness(i int) {
	if c.members.Readiness == nil {
		c.members.Readiness = map[string]boundary.Readiness{nodeName(i): boundary.Recovering}
	} else {
		c.members.Readiness = nil
	}
	c.members.Alive = slices.Clone(c.members.Alive)
	c.handle(c.members)
}

// toggleLabel adds a label that no pool selects to the node with index i, or removes it.
func (c *largeCluster) toggleLabel(i int) {
	node := c.nodes[i].DeepCopy()
	if node.Labels["team"] == "" {
		node.Labels["team"] = "shop"
	} else {
		delete(node.Labels, "team")
	}
	c.nodes[i] = node
	c.handle(boundary.ObjectEvent{Kind: boundary.KindNode, Key: node.Name, Object: node})
}

var nodeEvents = []struct {
	name   string
	toggle func(c *largeCluster, node int)
}{{"readiness", (*largeCluster).toggleReadiness}, {"label", (*largeCluster).toggleLabel}}

// BenchmarkNodeEvent measures what a change to one of 1,000 nodes costs the agent of another node. A worker is outside
// the pool. The gateways change in turn, as in a rolling update, and hold a thousandth of the addresses each.
func BenchmarkNodeEvent(b *testing.B) {
	const nodes = 1000
	for _, egresses := range []int{100, 1000} {
		c := newLargeCluster(b, nodes, egresses)
		for _, event := range nodeEvents {
			b.Run(fmt.Sprintf("egresses=%d/%s-of-worker", egresses, event.name), func(b *testing.B) {
				for b.Loop() {
					event.toggle(c, nodes-1)
				}
			})
			b.Run(fmt.Sprintf("egresses=%d/%s-of-gateway", egresses, event.name), func(b *testing.B) {
				for i := 0; b.Loop(); i++ {
					event.toggle(c, 1+i/2%(nodes-2))
				}
			})
		}
	}
}

// An event about a node that holds no address must cost the same, however many addresses there are. The test counts
// allocations, which unlike time do not depend on the machine.
func TestNodeEventCostsNoUnrelatedAddress(t *testing.T) {
	const nodes = 50
	few := newLargeCluster(t, nodes, 30)
	many := newLargeCluster(t, nodes, 300)
	for _, event := range nodeEvents {
		withFew := testing.AllocsPerRun(10, func() { event.toggle(few, nodes-1) })
		withMany := testing.AllocsPerRun(10, func() { event.toggle(many, nodes-1) })
		if withMany > 2*withFew {
			t.Errorf("%s: %.0f allocations with 30 Egresses, and %.0f with 300", event.name, withFew, withMany)
		}
	}
}

// fakeNode implements the agent's seams. Every write to the node succeeds, writes to the API never finish, and no time
// passes.
type fakeNode struct {
	boundary.Cluster
	boundary.IPAM
	cluster *largeCluster
}

func (f fakeNode) later(fn func()) { f.cluster.queue = append(f.cluster.queue, fn) }

func (f fakeNode) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	for _, op := range ops {
		if a, isAddress := op.New.(host.Address); isAddress {
			event := datapath.AddressEvent{Addr: a.Prefix.Addr(), Link: a.Link, Present: true}
			f.later(func() { f.cluster.loop.Handle(event) })
		}
	}
	f.later(func() { done(datapath.AllResults(len(ops), datapath.Done, nil)) })
}

func (f fakeNode) Features() datapath.Features { return datapath.Features{Datapath: "system"} }

func (f fakeNode) Dump(done func([]datapath.Object, error)) { f.later(func() { done(nil, nil) }) }

func (f fakeNode) FlushConntrack(_ []datapath.Tuple, done func(error)) { f.later(func() { done(nil) }) }

func (f fakeNode) DumpConntrack(_ []uint16, done func([]datapath.ConntrackEntry, error)) {
	f.later(func() { done(nil, nil) })
}

func (fakeNode) ResolveTunnel([]netip.Addr, func(error))                  {}
func (fakeNode) UpdateStatus(runtime.Object, func(runtime.Object, error)) {}
func (fakeNode) Record(boundary.Ref, string, string, string)              {}
func (fakeNode) GC([]boundary.Attachment, []netip.Addr, func(error))      {}
func (fakeNode) SetPeers(map[string]netip.Addr)                           {}
func (fakeNode) Leave()                                                   {}
func (fakeNode) Now() time.Time                                           { return time.Unix(1e9, 0) }
func (fakeNode) Stop()                                                    {}

func (f fakeNode) AfterFunc(time.Duration, boundary.TimerClass, func()) boundary.Timer { return f }

type fakeHost struct{ fakeNode }

func (f fakeHost) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	f.later(func() { done(nil, nil) })
}

func (fakeHost) Announce([]datapath.Announcement, func(error)) {}
func (fakeHost) Check(datapath.Object, func(error))            {}
