//go:build towtank_real

// make test-nodes runs this file. The agent needs root to check the kernel when it starts, and the controller's leader
// election imports all of client-go's informers, which take over a minute to compile.

package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/agent/shell/antrea"
	"towtank/agent/shell/controller"
	"towtank/agent/shell/daemon"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/deploy"
	"towtank/e2e/apiserver"
	"towtank/e2e/apiserver/apitest"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

// server is an API server that enforces the manifests' RBAC rules for the agent n1 and the controller.
type server struct {
	*apiserver.Server
	url   string
	roles apiserver.Roles
}

func newRestrictedServer(t *testing.T) *server {
	t.Helper()
	// Without streamed lists, clients use list as well as watch, so the manifests must allow both.
	s, url := apitest.Serve(t, apiserver.Config{NoStreamedLists: true})
	roles, err := apiserver.ReadRoles(deploy.Agent, deploy.Controller)
	if err != nil {
		t.Fatal(err)
	}
	agentErr := s.Restrict("n1", deploy.AgentAccount, roles)
	controllerErr := s.Restrict(sim.ControllerName, deploy.ControllerAccount, roles)
	if err := errors.Join(agentErr, controllerErr); err != nil {
		t.Fatal(err)
	}
	return &server{s, url, roles}
}

// clients returns the API clients and an event recorder for name, which is the agent or the controller.
func (s *server) clients(t *testing.T, name string) (kubernetes.Interface, clientset.Interface, record.EventRecorder) {
	t.Helper()
	c := s.RESTConfig(name, s.url)
	k, err := kubernetes.NewForConfig(c)
	if err != nil {
		t.Fatal(err)
	}
	crd, err := clientset.NewForConfig(rest.CopyConfig(c))
	if err != nil {
		t.Fatal(err)
	}
	b := record.NewBroadcaster()
	t.Cleanup(b.Shutdown)
	b.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: k.CoreV1().Events("")})
	return k, crd, b.NewRecorder(scheme.Scheme, corev1.EventSource{Component: name})
}

func (s *server) apply(t *testing.T, yaml string) {
	t.Helper()
	s.Do(func(c *kube.Cluster) {
		if _, err := c.Apply([]byte(yaml), "test.yaml"); err != nil {
			t.Fatal(err)
		}
	})
}

// waitForAccess waits until client has sent a request with verb for resource.
func (s *server) waitForAccess(t *testing.T, client, verb, resource string) {
	t.Helper()
	within20s(t, client+" did "+verb+" "+resource, func() bool {
		return slices.ContainsFunc(s.Accesses(client), func(a apiserver.Access) bool {
			return a.Verb == verb && a.Resource == resource
		})
	})
}

// conflictAlways makes every status write fail with a conflict until it is cleared. A fixed number of conflicts would
// not work, because the fastest writer could use them all up.
var conflictAlways = effects.Fault{Effect: effects.APIStatus, Mode: effects.Conflict, Count: math.MaxInt}

// waitForAllRightsUsed waits until client has used every permission of its account.
func (s *server) waitForAllRightsUsed(t *testing.T, client, account string) {
	t.Helper()
	for _, g := range s.roles[account] {
		resource, _, _ := strings.Cut(g.Resource, "/")
		if _, served := kube.KindOfResource(schema.GroupResource{Group: g.Group, Resource: resource}); !served {
			continue // Antrea's policies: TestAntreaProtections of e2e/serve uses those rights on a real API server
		}
		within20s(t, fmt.Sprintf("%s is given %s and does not use it", account, g.Access), func() bool {
			return slices.ContainsFunc(s.Accesses(client), func(a apiserver.Access) bool { return g.Gives(a, g.Name) })
		})
	}
}

// checkNoForbiddenAccess checks that client has sent no request that its account does not permit.
func (s *server) checkNoForbiddenAccess(t *testing.T, client, account string) {
	t.Helper()
	for _, a := range s.Accesses(client) {
		if !slices.ContainsFunc(s.roles[account], func(g apiserver.Grant) bool { return g.Gives(a, g.Name) }) {
			t.Errorf("%s needs %s and is not given it", account, a)
		}
	}
}

const cluster = `
apiVersion: v1
kind: Node
metadata: {name: n1}
spec: {podCIDRs: [10.10.1.0/24]}
status:
  addresses: [{type: InternalIP, address: 192.0.2.11}]
  conditions: [{type: Ready, status: "True"}, {type: NetworkUnavailable, status: "True"}]
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec: {nodeName: n1, containers: [{name: c, image: c}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: static}
spec: {appliedTo: {podSelector: {}}, egressIP: 192.0.2.50}
---
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: balancers}
spec: {ipRanges: [{start: 192.0.2.51, end: 192.0.2.51}], nodeSelector: {}}
---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {service.antrea.io/external-ip-pool: balancers}}
spec: {type: LoadBalancer, ports: [{port: 80}]}
status:
  loadBalancer: {ingress: [{ip: 192.0.2.51}]}
  conditions:
  - {type: IPAllocated, status: "True", reason: Allocated, message: "", lastTransitionTime: "2026-01-01T00:00:00Z"}
`

// The agent's RBAC rules must permit exactly the requests that it sends. The agent runs as in production, except that
// its node is a fakeNode.
func TestAgentRights(t *testing.T) {
	s := newRestrictedServer(t)
	defer s.checkNoForbiddenAccess(t, "n1", deploy.AgentAccount)
	k, crd, recorder := s.clients(t, "n1")
	s.apply(t, cluster)

	// Run the agent's startup, as far as it gets without Open vSwitch.
	ctx, cancel := context.WithCancel(t.Context())
	started := make(chan error, 1)
	go func() {
		started <- daemon.Run(ctx, daemon.Options{Node: "n1", Kube: k, CRD: crd, Recorder: recorder,
			Settings: &settings.File{ServiceCIDRs: []netip.Prefix{}}, Log: klog.Background(), Database: "/nowhere"})
	}()
	s.waitForAccess(t, "n1", "get", "nodes")
	s.waitForAccess(t, "n1", "list", "servicecidrs")
	cancel()
	if err := <-started; err != nil {
		t.Error(err)
	}

	// On a node that Antrea has left, the agent looks for the protections that a takeover would remove.
	if found, err := antrea.Protections(t.Context(), k, antrea.Options{Namespace: "kube-system"}); err != nil {
		t.Error(found, err)
	}

	// After a conflict, the agent gets the object again.
	s.AddFault("n1", conflictAlways)
	a := startAgent(t, k, crd, dynamic.NewForConfigOrDie(s.RESTConfig("n1", s.url)), recorder)
	a.waitReady(t)
	s.waitForAccess(t, "n1", "get", "egresses")
	s.waitForAccess(t, "n1", "get", "services")
	s.ClearFaults("n1")

	// The agent gets the Pods, Namespaces and IPPools that its watches have not delivered.
	if err := s.Watch("n1", "hold", []kube.Kind{kube.KindPod, kube.KindNamespace, kube.KindIPPool}, 0); err != nil {
		t.Fatal(err)
	}
	s.apply(t, `
apiVersion: v1
kind: Namespace
metadata: {name: new, annotations: {ipam.antrea.io/ippools: pods}}
---
apiVersion: crd.antrea.io/v1beta1
kind: IPPool
metadata: {name: pods}
spec: {ipRanges: [{cidr: 10.50.0.0/24}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: new}
spec: {nodeName: n1, containers: [{name: c, image: c}]}
`)
	a.q.Post(func() {
		a.loop.Handle(&boundary.CNIRequest{
			Verb: boundary.CNIAdd, Attachment: boundary.Attachment{ContainerID: "c1", Ifname: "eth0"},
			Netns: "/run/netns/c1", PodNamespace: "new", PodName: "web",
			Reply: func(boundary.CNIReply) {},
		})
	})
	for range 2 {
		a.q.Post(func() {
			a.cluster.Record(boundary.Ref{Kind: "Egress", Name: "static"}, "Warning", "Reason", "said twice")
		})
	}
	s.waitForAllRightsUsed(t, "n1", deploy.AgentAccount)
}

// testAgent is an agent that runs against a fakeNode.
type testAgent struct {
	q       *shell.Queue
	loop    *agent.Loop
	cluster *shell.Cluster
}

// waitReady waits until the agent reports that it is ready.
func (a *testAgent) waitReady(t *testing.T) {
	t.Helper()
	var s agent.Status
	gomega.NewWithT(t).Eventually(func() bool {
		return a.q.Do(t.Context(), func() { s = a.loop.Status() }) && s.Ready
	}, "20s", "10ms").Should(gomega.BeTrue(), func() string { return fmt.Sprintf("the agent is not ready: %+v", s) })
}

func startAgent(t *testing.T, k kubernetes.Interface, crd clientset.Interface, policies dynamic.Interface,
	recorder record.EventRecorder) *testAgent {
	t.Helper()
	q := shell.NewQueue()
	a := &testAgent{q: q}
	a.cluster = shell.NewCluster(q, k, crd, recorder, func(ev any) { a.loop.Handle(ev) }, klog.Background())
	node := &fakeNode{q: q, handle: func(ev any) { a.loop.Handle(ev) }, objects: map[datapath.Key]datapath.Object{}}
	var err error
	a.loop, err = agent.New(&config.Config{
		NodeName: "n1", Uplink: "eth0", TransportV4: netip.MustParsePrefix("192.0.2.11/24"),
		PodCIDRs:     []netip.Prefix{netip.MustParsePrefix("10.10.1.0/24")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")}, MaxEgressIPsPerNode: 255,
		NetworkPolicy: config.PolicyEnforce,
	}, agent.Seams{WatchPeers: a.cluster.WatchPolicies(t.Context(), policies),
		Switch: node, Host: fakeHost{node}, Cluster: a.cluster, IPAM: node, Members: node, Clock: shell.NewClock(q),
		Post: q.Post, Log: klog.Background(), Claim: func(claims []boundary.Claim) {
			q.Post(func() { a.loop.Handle(boundary.MembersEvent{Alive: []string{"n1"}, Joined: true, Claims: claims}) })
		}})
	if err != nil {
		t.Fatal(err)
	}
	q.Post(func() {
		a.loop.Start()
		for _, kind := range []string{state.Ports, state.Links, state.Addresses} {
			a.loop.Handle(boundary.SyncedEvent{Kind: kind})
		}
		for _, ip := range []string{"192.0.2.11", "192.0.2.50", "192.0.2.51"} {
			a.loop.Handle(datapath.AddressEvent{Addr: netip.MustParseAddr(ip), Link: "eth0", Present: true})
		}
		a.loop.Handle(boundary.MembersEvent{Alive: []string{"n1"}, Joined: true})
	})
	if err := a.cluster.WatchAgent(t.Context(), "n1", true); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		q.Run(ctx)
		close(ended)
	}()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	return a
}

// fakeNode is an in-memory node that accepts and stores every object, and assigns a number to every port.
type fakeNode struct {
	q       *shell.Queue
	handle  func(any)
	objects map[datapath.Key]datapath.Object
}

func (m *fakeNode) Features() datapath.Features { return datapath.Features{Datapath: "netdev"} }

func (m *fakeNode) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	for _, op := range ops {
		if op.Delete() {
			delete(m.objects, op.Key())
		} else {
			m.objects[op.Key()] = op.New
		}
		if k := op.Key(); k.Kind == datapath.KindPort && !op.Delete() {
			n := uint32(len(m.objects))
			m.q.Post(func() {
				m.handle(datapath.PortEvent{Name: k.Name, OFPort: n, Up: true})
				m.handle(datapath.LinkEvent{Name: k.Name, Up: true, Present: true})
			})
		}
	}
	m.q.Post(func() { done(datapath.AllResults(len(ops), datapath.Done, nil)) })
}

func (m *fakeNode) dump(onSwitch bool, done func([]datapath.Object, error)) {
	var out []datapath.Object
	switchKinds := []datapath.Kind{datapath.KindFlow, datapath.KindGroup, datapath.KindMeter, datapath.KindPort}
	for k, o := range m.objects {
		if slices.Contains(switchKinds, k.Kind) == onSwitch {
			out = append(out, o)
		}
	}
	m.q.Post(func() { done(out, nil) })
}

func (m *fakeNode) Dump(done func([]datapath.Object, error)) { m.dump(true, done) }

func (m *fakeNode) FlushConntrack(_ []datapath.Tuple, done func(error)) {
	m.q.Post(func() { done(nil) })
}

func (m *fakeNode) DumpConntrack(_ []uint16, done func([]datapath.ConntrackEntry, error)) {
	m.q.Post(func() { done(nil, nil) })
}

func (m *fakeNode) ResolveTunnel(_ []netip.Addr, done func(error)) { m.q.Post(func() { done(nil) }) }

func (m *fakeNode) Add(_ boundary.Attachment, done func([]netip.Prefix, error)) {
	m.q.Post(func() { done([]netip.Prefix{netip.MustParsePrefix("10.10.1.2/24")}, nil) })
}

func (m *fakeNode) Del(_ boundary.Attachment, done func(error)) { m.q.Post(func() { done(nil) }) }

func (m *fakeNode) GC(_ []boundary.Attachment, _ []netip.Addr, done func(error)) {
	m.q.Post(func() { done(nil) })
}

func (m *fakeNode) SetPeers(map[string]netip.Addr) {}

func (m *fakeNode) Leave() {}

// fakeHost adapts a fakeNode to the agent's Host interface.
type fakeHost struct{ *fakeNode }

func (h fakeHost) Dump(done func([]datapath.Object, error)) { h.dump(false, done) }

func (h fakeHost) Announce(_ []datapath.Announcement, done func(error)) {
	h.q.Post(func() { done(nil) })
}

func (h fakeHost) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	h.q.Post(func() { done(nil, nil) })
}

func (h fakeHost) Check(_ datapath.Object, done func(error)) { h.q.Post(func() { done(nil) }) }

// The controller's RBAC rules must permit exactly the requests that it sends.
func TestControllerRights(t *testing.T) {
	s := newRestrictedServer(t)
	defer s.checkNoForbiddenAccess(t, sim.ControllerName, deploy.ControllerAccount)
	k, crd, recorder := s.clients(t, sim.ControllerName)
	s.apply(t, cluster)
	s.apply(t, `
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 192.0.2.60, end: 192.0.2.60}], nodeSelector: {}}
---
apiVersion: crd.antrea.io/v1beta1
kind: IPPool
metadata: {name: pods}
spec: {ipRanges: [{cidr: 10.50.0.0/24}]}
status:
  ipAddresses:
  - {ipAddress: 10.50.0.1, phase: Allocated, owner: {pod: {name: a, namespace: default, containerID: a, node: gone}}}
  - {ipAddress: 10.50.0.2, phase: Reserved, owner: {statefulSet: {name: gone, namespace: default, index: 0}}}
  - {ipAddress: 10.50.0.3, phase: Allocated, owner: {pod: {name: b, namespace: default, containerID: b, node: dead}}}
---
apiVersion: v1
kind: Node
metadata: {name: dead}
spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}
status: {conditions: [{type: Ready, status: Unknown}]}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: pooled}
spec: {appliedTo: {podSelector: {matchLabels: {app: web}}}, externalIPPool: pool}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: late}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool}
`)
	s.apply(t, "{apiVersion: v1, kind: Secret, metadata: {name: "+controller.GossipSecret+", namespace: kube-system}}")
	// Make every write conflict, so that the controller also uses its permissions to get objects again.
	s.AddFault(sim.ControllerName, conflictAlways)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- controller.Run(ctx, controller.Options{
			Kube: k, CRD: crd, Recorder: recorder, Log: klog.Background(), Groups: true, Elect: true,
			Identity: "one", Namespace: "kube-system",
			LeaseDuration: 3 * time.Second, RenewDeadline: 2 * time.Second, RetryPeriod: 100 * time.Millisecond,
		})
	}()
	for _, resource := range []string{"egresses", "externalippools", "services"} {
		s.waitForAccess(t, sim.ControllerName, "get", resource)
	}
	s.ClearFaults(sim.ControllerName)
	within20s(t, "the group is there", func() (ok bool) {
		s.Do(func(c *kube.Cluster) {
			_, err := c.Get(kube.KindEgressGroup, "", "pooled")
			ok = err == nil
		})
		return ok
	})
	s.Do(func(c *kube.Cluster) {
		if err := c.ChangeLabels(kube.KindPod, "default", "web", map[string]string{"app": "web"}, nil); err != nil {
			t.Error(err)
		}
	})
	for range 2 {
		recorder.Event(&corev1.ObjectReference{Kind: "Egress", Name: "late"}, "Warning", "Reason", "said twice")
	}
	s.waitForAllRightsUsed(t, sim.ControllerName, deploy.ControllerAccount)
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
