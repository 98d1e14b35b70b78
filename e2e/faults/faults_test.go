package faults_test

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onsi/gomega"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/kubeproxy"
	"towtank/datapath/ovsdb"
	"towtank/e2e/apiserver"
	"towtank/e2e/apiserver/apitest"
	"towtank/e2e/faults"
	"towtank/sim/effects"
)

// fakeNode records the calls that it receives, and replies immediately.
type fakeNode struct {
	datapath.Switch
	datapath.Host
	boundary.IPAM
	mu    sync.Mutex
	calls []string
	post  func(func())
}

func (n *fakeNode) record(what string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.calls = append(n.calls, what)
}

func (n *fakeNode) recorded() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.calls)
}

// Apply implements both Switch.Apply and Host.Apply.
func (n *fakeNode) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	n.record(string(datapath.ClassOf(ops[0].Kind())))
	n.post(func() { done(datapath.AllResults(len(ops), datapath.Done, nil)) })
}

func (n *fakeNode) FlushConntrack(_ []datapath.Tuple, done func(error)) {
	n.record("flush")
	n.post(func() { done(nil) })
}

func (n *fakeNode) Add(boundary.Attachment, func([]netip.Prefix, error)) { n.record("ipam") }

func (n *fakeNode) OpenConnections(snatIPs []netip.Addr, done func([]datapath.OpenConnection, error)) {
	if len(snatIPs) == 0 {
		n.record("list all")
	} else {
		n.record("list some")
	}
	done(nil, nil)
}

func (n *fakeNode) RestoreConnections(_ []datapath.OpenConnection, done func(error)) {
	n.record("restore")
	done(nil)
}

type fakeKubeProxy struct {
	kubeproxy.Host
	node *fakeNode
}

func (k fakeKubeProxy) Run(_ kubeproxy.Step, done func(error)) {
	k.node.record("remove kube-proxy")
	done(nil)
}

// fakeSwitch and fakeHost adapt a fakeNode to datapath.Switch and datapath.Host.
type fakeSwitch struct{ *fakeNode }

func (s fakeSwitch) Dump(func([]datapath.Object, error))                            {}
func (s fakeSwitch) DumpConntrack([]uint16, func([]datapath.ConntrackEntry, error)) {}
func (s fakeSwitch) Features() datapath.Features                                    { return datapath.Features{} }
func (s fakeSwitch) ResolveTunnel([]netip.Addr, func(error))                        {}

type fakeHost struct{ *fakeNode }

func (h fakeHost) Dump(func([]datapath.Object, error))                  {}
func (h fakeHost) DumpConntrack(func([]datapath.ConntrackEntry, error)) {}
func (h fakeHost) Announce([]datapath.Announcement, func(error))        {}
func (h fakeHost) Check(datapath.Object, func(error))                   {}

// rig is a fakeNode behind an Injector, together with the API server that holds the faults.
type rig struct {
	api      *apiserver.Server
	q        *shell.Queue
	node     *fakeNode
	seams    agent.Seams
	handle   func(any)
	received []any // accessed only on q
	killed   chan string
}

func newRig(t *testing.T) *rig {
	t.Helper()
	r := &rig{q: shell.NewQueue(), killed: make(chan string, 10)}
	var url string
	r.api, url = apitest.Serve(t, apiserver.Config{Kill: func(client string) { r.killed <- client }})
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	i, err := faults.New(r.api.RESTConfig("n1", url), klog.Background())
	if err != nil {
		t.Fatal(err)
	}
	r.node = &fakeNode{post: r.q.Post}
	seams := agent.Seams{Switch: fakeSwitch{r.node}, Host: fakeHost{r.node}, IPAM: r.node, Connections: r.node}
	seams.KubeProxy = fakeKubeProxy{node: r.node}
	r.seams, r.handle = i.Wrap(ctx, r.q, seams, func(ev any) { r.received = append(r.received, ev) })
	go r.q.Run(ctx)
	return r
}

// op returns an operation that adds o.
func op(o datapath.Object) datapath.Op { return datapath.Op{New: o} }

var (
	sysctl = op(host.Sysctl{Name: "net.ipv4.ip_forward", Value: "1"})
	port   = func() datapath.Op {
		p, err := ovsdb.NewPort(ovsdb.PortSpec{Name: "p1"})
		if err != nil {
			panic(err)
		}
		return op(p)
	}()
)

// apply applies ops through the Switch or the Host, and returns their outcomes. It returns "" if there is no result
// within limit.
func (r *rig) apply(onSwitch bool, limit time.Duration, ops ...datapath.Op) string {
	answered := make(chan []datapath.OpResult, 1)
	r.q.Post(func() {
		if onSwitch {
			r.seams.Switch.Apply(datapath.StagePortAdd, ops, func(x []datapath.OpResult) { answered <- x })
		} else {
			r.seams.Host.Apply(datapath.StageHostAdd, ops, func(x []datapath.OpResult) { answered <- x })
		}
	})
	select {
	case x := <-answered:
		var out []string
		for i := range x {
			out = append(out, x[i].Outcome.String())
		}
		return strings.Join(out, " ")
	case <-time.After(limit):
		return ""
	}
}

// Each fault mode behaves as in the simulator, and faults are counted in the same way.
func TestModes(t *testing.T) {
	r := newRig(t)
	for _, c := range []struct {
		fault  effects.Fault
		first  string // the outcome of the first effect
		did    bool   // whether the effect reached the node
		killed bool
	}{
		{effects.Fault{Effect: effects.Ports, Skip: 1}, "done", true, false},
		{effects.Fault{Effect: effects.Meters}, "done", true, false},
		{effects.Fault{Effect: effects.Ports}, "refused", false, false},
		{effects.Fault{Effect: "any"}, "refused", false, false},
		{effects.Fault{Effect: effects.Ports, Mode: effects.Timeout}, "unknown", false, false},
		{effects.Fault{Effect: effects.Ports, Mode: effects.LostReply}, "unknown", true, false},
		{effects.Fault{Effect: effects.Ports, Mode: effects.Die}, "", false, true},
		{effects.Fault{Effect: effects.Ports, Mode: effects.DieAfter}, "", true, true},
	} {
		r.api.ClearFaults("n1")
		r.api.AddFault("n1", c.fault)
		before := len(r.node.recorded())
		limit := 5 * time.Second
		if c.killed {
			limit = 500 * time.Millisecond
		}
		if got := r.apply(true, limit, port); got != c.first {
			t.Errorf("%s: answered %q, want %q", &c.fault, got, c.first)
		}
		if did := len(r.node.recorded()) > before; did != c.did {
			t.Errorf("%s: done %v, want %v", &c.fault, did, c.did)
		}
		select {
		case who := <-r.killed:
			if !c.killed || who != "n1" {
				t.Errorf("%s: killed %s", &c.fault, who)
			}
		default:
			if c.killed {
				t.Errorf("%s: nobody was killed", &c.fault)
			}
		}
	}
}

// Each class of ops in a host stage is a separate effect. A refused effect does not stop the others, but after a
// timeout the rest is skipped.
func TestHostStage(t *testing.T) {
	r := newRig(t)
	link := op(host.Link{Name: "l1"})
	r.api.AddFault("n1", effects.Fault{Effect: effects.Link})
	if got := r.apply(false, 5*time.Second, link, sysctl); got != "refused done" {
		t.Errorf("refused: %q", got)
	}
	r.api.AddFault("n1", effects.Fault{Effect: effects.Link, Mode: effects.Timeout})
	if got := r.apply(false, 5*time.Second, link, sysctl); got != "unknown skipped" {
		t.Errorf("timeout: %q", got)
	}
	if got := r.node.recorded(); !slices.Equal(got, []string{"sysctl"}) {
		t.Errorf("done: %v", got)
	}
}

// The agent does not learn the number of a delayed port until the fault is cleared.
func TestLate(t *testing.T) {
	r := newRig(t)
	r.api.AddFault("n1", effects.Fault{Effect: effects.Ports, Mode: effects.Late})
	if got := r.apply(true, 5*time.Second, port); got != "done" {
		t.Fatalf("answered %q", got)
	}
	received := func() (n int) {
		r.q.Do(t.Context(), func() { n = len(r.received) })
		return n
	}
	r.q.Post(func() {
		r.handle(datapath.PortEvent{Name: "p1", OFPort: 5})
		r.handle(datapath.PortEvent{Name: "p2", OFPort: 6})
	})
	time.Sleep(300 * time.Millisecond) // three poll intervals, in which the held event must not arrive
	if n := received(); n != 1 {
		t.Errorf("%d events were heard, want that of the other port", n)
	}
	r.api.ClearFaults("n1")
	g := gomega.NewWithT(t)
	g.Eventually(received, "5s", "10ms").Should(gomega.Equal(2), "the port, after the fault was cleared")
}

// Effects keep the order in which the loop issued them. An agent that cannot reach the server continues without faults.
func TestOrder(t *testing.T) {
	r := newRig(t)
	r.api.SetReachable("n1", false)
	if got := r.apply(true, 5*time.Second, port); got != "done" {
		t.Errorf("cut off: %q", got)
	}
	r.api.SetReachable("n1", true)
	last := make(chan struct{})
	r.q.Post(func() {
		for range 20 {
			r.seams.Switch.FlushConntrack(nil, func(error) {})
			r.seams.Switch.Apply(datapath.StagePortAdd, []datapath.Op{port}, func([]datapath.OpResult) {})
		}
		r.seams.Switch.FlushConntrack(nil, func(error) { close(last) })
	})
	<-last
	for i, what := range r.node.recorded()[1:] {
		if want := []string{"flush", "ports"}[i%2]; what != want {
			t.Fatalf("effect %d is %s, want %s", i, what, want)
		}
	}
}

// These operations meet the same class of fault as in the simulator, and reach the node once the fault is over.
func TestOperationsOutsideOfChanges(t *testing.T) {
	r := newRig(t)
	list := func(snatIPs ...netip.Addr) func(done func(error)) {
		return func(done func(error)) {
			r.seams.Connections.OpenConnections(snatIPs,
				func(_ []datapath.OpenConnection, err error) { done(err) })
		}
	}
	for _, c := range []struct {
		name      string // as fakeNode records it
		class     string
		operation func(done func(error))
	}{
		{"list all", effects.DumpConntrack, list()},
		{"list some", effects.DumpConntrack, list(netip.MustParseAddr("172.18.0.50"))},
		{"restore", effects.Flush, func(done func(error)) { r.seams.Connections.RestoreConnections(nil, done) }},
		{"remove kube-proxy", effects.IPTables,
			func(done func(error)) { r.seams.KubeProxy.Run(kubeproxy.Step{}, done) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := gomega.NewWithT(t)
			run := func() error {
				result := make(chan error, 1)
				r.q.Post(func() { c.operation(func(err error) { result <- err }) })
				return <-result
			}
			r.api.ClearFaults("n1")
			r.api.AddFault("n1", effects.Fault{Effect: c.class})
			g.Expect(run()).NotTo(gomega.Succeed())
			g.Expect(r.node.recorded()).NotTo(gomega.ContainElement(c.name))
			g.Expect(run()).To(gomega.Succeed())
			g.Expect(r.node.recorded()).To(gomega.ContainElement(c.name))
		})
	}
}
