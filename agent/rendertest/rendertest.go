// Package rendertest supports golden tests of the agent's concerns. [New] builds a small node without a switch, a host
// or an API server, [Node.Text] renders its units, and [Check] compares the text with a file.
package rendertest

import (
	_ "embed"
	"flag"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/modes"
)

var update = flag.Bool("update", false, "write the files that texts are compared with")

//go:embed node.yaml
var objects string

// Node is the agent's state for the test node n1: the API objects from node.yaml, and the ports and links of two
// running Pods.
type Node struct {
	*concern.Env
	concerns []*concern.Concern
	clock    frozenClock
	dirty    map[string]bool
	// published has the claims that the node has published since Converge last reported them back.
	published []boundary.Claim
}

// New returns the test node. The function newConcerns creates the parts of the agent under test, such as the part that
// handles Services. Those parts receive all initial events before New returns, so the node is ready to render.
//
// The node adds an address from a pool only once it has the address's other objects. Call Converge to get that far.
func New(tb testing.TB, newConcerns func(*concern.Env) []*concern.Concern) *Node {
	tb.Helper()
	cfg := &config.Config{
		NodeName: "n1", ProxyAll: true, TransportV4: netip.MustParsePrefix("172.18.0.11/16"),
		PodCIDRs:      []netip.Prefix{netip.MustParsePrefix("10.10.1.0/24")},
		ServiceCIDRs:  []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
		NetworkPolicy: config.PolicyOff,
	}
	cfg.Defaults()
	n := &Node{dirty: map[string]bool{}}
	n.Env = &concern.Env{
		State: state.New(cfg), Store: datapath.NewStore(), Log: klog.Background(),
		Clock: &n.clock, Cluster: fakeCluster{tb: tb}, Members: fakeMembers{},
		Dirty: func(unit string) { n.dirty[unit] = true }, IsClean: func(unit string) bool { return !n.dirty[unit] },
		Wake: func() {}, Retry: func(string) {}, Restored: func() bool { return true },
	}
	n.SetFeatures(datapath.Features{Datapath: modes.UserspaceDatapath})
	n.Claim = func(claims []boundary.Claim) { n.published = append(n.published, claims...) }
	n.concerns = newConcerns(n.Env)
	for i, pod := range []string{"client", "server"} {
		a := boundary.Attachment{ContainerID: pod, Ifname: "eth0"}
		n.Sandboxes.Set(unit.Sandbox.Of(a), &state.Sandbox{
			Attachment: a, PodNamespace: "default", PodName: pod, Netns: "/run/netns/" + pod, HostIf: pod,
			MAC: pipeline.PodMAC(pod, "eth0").String(), Age: int64(i + 1),
			IPs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 10, 1, byte(2 + i)}), 24)},
		})
		n.Handle(datapath.PortEvent{Name: pod, OFPort: uint32(11 + i), Up: true})
	}
	n.Handle(datapath.PortEvent{Name: cfg.ToHost.Name, OFPort: uint32(cfg.ToHost.OFPort), Up: true})
	n.Handle(datapath.PortEvent{Name: cfg.ToNodes.Name, OFPort: uint32(cfg.ToNodes.OFPort), Up: true})
	n.Handle(datapath.LinkEvent{Name: cfg.ToHost.Name, Up: true, Present: true})
	n.Handle(datapath.AddressEvent{Addr: netip.MustParseAddr("172.18.0.50"), Link: "eth0", Present: true})
	n.Apply(tb, objects)
	for _, kind := range []string{
		boundary.KindService, boundary.KindEndpointSlice, boundary.KindNode, boundary.KindPod, boundary.KindNamespace,
		boundary.KindEgress,
		boundary.KindExternalIPPool, state.Ports, state.Links, state.Addresses,
	} {
		n.Handle(boundary.SyncedEvent{Kind: kind})
	}
	n.Handle(boundary.MembersEvent{Alive: []string{"n1", "n2"}, Joined: true})
	for _, c := range n.concerns {
		c.Restore(nil)
	}
	return n
}

// Handle applies the event ev to the node's tables, and passes it to the parts of the agent under test.
func (n *Node) Handle(ev any) {
	old := n.Env.Apply(ev)
	for _, c := range n.concerns {
		c.Handle(ev, old)
	}
}

// Apply parses text as YAML documents, and passes each Kubernetes object to Handle as a watch event.
func (n *Node) Apply(tb testing.TB, text string) {
	tb.Helper()
	for _, doc := range strings.Split(text, "\n---\n") {
		var meta metav1.PartialObjectMetadata
		if err := yaml.Unmarshal([]byte(doc), &meta); err != nil {
			tb.Fatal(err)
		}
		o := map[string]runtime.Object{
			boundary.KindService: &corev1.Service{}, boundary.KindEndpointSlice: &discoveryv1.EndpointSlice{},
			boundary.KindNode: &corev1.Node{}, boundary.KindPod: &corev1.Pod{},
			boundary.KindNamespace: &corev1.Namespace{},
			boundary.KindEgress:    &v1beta1.Egress{}, boundary.KindExternalIPPool: &v1beta1.ExternalIPPool{},
		}[meta.Kind]
		if err := yaml.UnmarshalStrict([]byte(doc), o); err != nil {
			tb.Fatalf("%s %s: %v", meta.Kind, meta.Name, err)
		}
		key := meta.Name
		if meta.Namespace != "" {
			key = meta.Namespace + "/" + key
		}
		n.Handle(boundary.ObjectEvent{Kind: meta.Kind, Key: key, Object: o})
	}
}

// Text renders the dirty units until none is left, and returns their names, objects and Events as text, sorted by unit.
func (n *Node) Text() string {
	units := map[string]string{}
	g := n.Env.Graph
	for g.Settle(); len(n.dirty) > 0; g.Settle() {
		due := slices.Sorted(maps.Keys(n.dirty))
		clear(n.dirty)
		for _, unit := range due {
			kind, _, _ := strings.Cut(unit, "/")
			for _, c := range n.concerns {
				if slices.Contains(c.Kinds(), kind) {
					units[unit] = n.text(c, unit)
				}
			}
		}
	}
	var b strings.Builder
	for _, unit := range slices.Sorted(maps.Keys(units)) {
		if units[unit] != "" {
			fmt.Fprintf(&b, "%s\n%s\n", unit, units[unit])
		}
	}
	return b.String()
}

func (n *Node) text(c *concern.Concern, unit string) string {
	r := c.Render(unit)
	n.Store.Set(unit, r.Precedence, r.Objects)
	var b strings.Builder
	for _, o := range r.Objects {
		fmt.Fprintf(&b, "  %-9s %s\n", o.Kind(), o)
	}
	for _, e := range r.Events {
		fmt.Fprintf(&b, "  event     %v %s: %s\n", e.Ref, e.Reason, e.Message)
	}
	if r.Err != nil {
		fmt.Fprintf(&b, "  error     %s\n", r.Err)
	}
	return b.String()
}

// Check fails the test if text differs from the golden file testdata/name. With the flag -update, it writes the file
// first.
func Check(tb testing.TB, name, text string) {
	tb.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.MkdirAll("testdata", 0o755); err != nil {
			tb.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			tb.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		tb.Fatal(err)
	}
	if d := cmp.Diff(strings.Split(string(want), "\n"), strings.Split(text, "\n")); d != "" {
		tb.Errorf("%s is not what is rendered (-update writes it):\n%s", path, d)
	}
}

// RunTimers fires the timers that are pending now, without advancing the time.
func (n *Node) RunTimers() {
	timers := n.clock.timers
	n.clock.timers = nil
	for _, t := range timers {
		if !t.isStopped {
			t.fire()
		}
	}
}

// frozenClock is a Clock whose time never advances, and whose timers fire only in RunTimers.
type frozenClock struct{ timers []*frozenTimer }

func (*frozenClock) Now() time.Time { return time.Unix(0, 0) }

func (c *frozenClock) AfterFunc(_ time.Duration, _ boundary.TimerClass, f func()) boundary.Timer {
	t := &frozenTimer{fire: f}
	c.timers = append(c.timers, t)
	return t
}

type frozenTimer struct {
	fire      func()
	isStopped bool
}

func (t *frozenTimer) Stop() { t.isStopped = true }

// fakeCluster is a Cluster that logs Events, and never completes status updates.
type fakeCluster struct {
	boundary.Cluster
	tb testing.TB
}

func (c fakeCluster) Record(ref boundary.Ref, _, reason, message string) {
	c.tb.Logf("%v %s: %s", ref, reason, message)
}

func (fakeCluster) UpdateStatus(runtime.Object, func(runtime.Object, error)) {}

type fakeMembers struct{ boundary.Members }

func (fakeMembers) SetPeers(map[string]netip.Addr) {}
