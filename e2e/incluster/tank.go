//go:build linux

package incluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"towtank/agent/inspect"
	"towtank/e2e/units"
	"towtank/internal/peer"
	"towtank/lib/cleanup"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// tank implements runner.Tank for one scenario run in a real cluster.
type tank struct {
	*Site
	run    string // with a "-", the prefix of this run's Namespaces and cluster-scoped objects
	began  time.Time
	host   string // the scenario's name for the external host; "" if it has none
	tokens atomic.Uint64

	mu                  sync.Mutex // guards the fields below
	model               *kube.Cluster
	names               []string // the scenario's node names; names[i] is Site.nodes[i]
	pods                map[string]*pod
	pushed              map[string]*object
	version             uint64         // the model's version at the last push
	importedEventCounts map[string]int // by the Event's namespace/name
	problems            []string
	refused             []string             // errors for the objects that the API server rejected in the last push
	helpers             map[string]io.Closer // processes that hold an address on a node, or keep a Pod running

	unregisterCleanup func()
	once              sync.Once
}

// pod is the state of one Pod of the scenario: its desired readiness, its real addresses, and the test traffic program
// (peer) that serves its ports.
type pod struct {
	notReady bool
	uid      string // UID of the real Pod that the fields below describe
	peer     *peer.Client
	onNode   *node // the node of a host-network Pod; otherwise nil
	ports    []kube.PodPort
	ips      []netip.Addr
	// targetPorts are open in addition to the default ports, because the Pod's Services use them.
	targetPorts []kube.PodPort
}

func newTank(s *Site) (*tank, error) {
	t := &tank{
		Site: s, run: s.nextRun(), began: time.Now(), pods: map[string]*pod{}, pushed: map[string]*object{},
		importedEventCounts: map[string]int{}, helpers: map[string]io.Closer{},
	}
	var err error
	if t.unregisterCleanup, err = cleanup.OnSignal(t.takeDown); err != nil {
		return nil, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	mine := netip.PrefixFrom(addToIPv4(s.serviceCIDR.Addr(), serviceIPOffset), 25)
	t.model, err = kube.New(kube.Config{Now: time.Now, IPv4: true, ServiceCIDRs: []netip.Prefix{mine}})
	if err != nil {
		t.close()
		return nil, fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	return t, nil
}

// close ends the scenario run. It stops the processes that hold temporary node addresses or keep terminating Pods
// running, and deletes the run's objects from the cluster.
func (t *tank) close() {
	t.takeDown()
	t.unregisterCleanup()
}

func (t *tank) takeDown() {
	t.once.Do(func() {
		for _, a := range t.helpers {
			_ = a.Close()
		}
		t.remove(t.run)
	})
}

// API calls f, which may change the scenario's simulated Kubernetes. API then applies those changes to the real
// cluster.
func (t *tank) API(f func(k *kube.Cluster)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f(t.model)
	t.push()
}

// lockedPodOf returns the state of the Pod with the given namespace/name, and creates that state if needed. Unlike
// podOf, it takes t.mu itself.
func (t *tank) lockedPodOf(key string) *pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.podOf(key)
}

func (t *tank) podOf(key string) *pod {
	if t.pods[key] == nil {
		t.pods[key] = &pod{}
	}
	return t.pods[key]
}

// addNode assigns the next unused real node to the scenario's node with the given name. It starts test servers on the
// real node, and creates the Node in the scenario's simulated Kubernetes.
func (t *tank) addNode(name string) error {
	n := t.Site.nodes[len(t.names)]
	t.names = append(t.names, name)
	n.serveErr = serve(n.peer, "node/"+name, nil)
	if n.serveErr != nil {
		n.serveErr = fmt.Errorf("on node %s %w", n.name, n.serveErr)
	}
	var err error
	t.API(func(k *kube.Cluster) {
		err = k.CreateNode(kube.NodeConfig{Name: name, IPs: []netip.Addr{n.ip}, PodCIDRs: []netip.Prefix{n.podCIDR}})
	})
	return err
}

func (t *tank) addHost(x lang.External) error {
	t.host = x.Name
	var ports []kube.PodPort
	for _, p := range x.Serve {
		ports = append(ports, kube.PodPort{Port: p.Port, Protocol: protocols[p.Proto]})
	}
	return serve(t.outside, x.Name, ports)
}

// node returns the real node that stands for the scenario's node with the given name, or nil if there is none.
func (t *tank) node(name string) *node {
	if i := slices.Index(t.names, name); i >= 0 {
		return t.Site.nodes[i]
	}
	return nil
}

// scenarioNodeName translates the name of a real node to the name that the scenario uses for that node. It returns the
// name unchanged if the scenario does not use the node.
func (t *tank) scenarioNodeName(real string) string {
	for i, name := range t.names {
		if t.Site.nodes[i].name == real {
			return name
		}
	}
	return real
}

// nodeAt returns the node that has the given InternalIP address, or nil if none of the scenario's nodes has it.
func (t *tank) nodeAt(a netip.Addr) *node {
	for i := range t.names {
		if t.Site.nodes[i].ip == a {
			return t.Site.nodes[i]
		}
	}
	return nil
}

// onLink reports whether the given address is on the nodes' network, as far as the scenario knows it. That is true for
// the addresses of the scenario's nodes, and for the range that is set aside for Egress IPs (Settings.Free).
func (t *tank) onLink(a netip.Addr) bool {
	if t.nodeAt(a) != nil {
		return true
	}
	return t.numFreeIPs > 0 && !a.Less(t.firstFreeIP) && a.Less(addToIPv4(t.firstFreeIP, t.numFreeIPs))
}

func (t *tank) Nodes() []runner.Machine {
	var out []runner.Machine
	for i, name := range t.names {
		n := t.Site.nodes[i]
		out = append(out, runner.Machine{Name: name, Addrs: []netip.Addr{n.ip},
			Gateways: []netip.Addr{n.podCIDR.Addr().Next()}})
	}
	return out
}

func (t *tank) Externals() []runner.Machine {
	if t.host == "" {
		return nil
	}
	return []runner.Machine{{Name: t.host, Addrs: []netip.Addr{t.outsideIP}}}
}

func (t *tank) Pod(key string) (runner.Machine, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.pods[key]
	ns, name, _ := strings.Cut(key, "/")
	if _, err := t.model.Get(kube.KindPod, ns, name); p == nil && err != nil {
		return runner.Machine{}, fmt.Errorf("pod %s is not known", key)
	}
	m := runner.Machine{Name: key}
	if p != nil {
		m.Addrs = p.ips
	}
	return m, nil
}

func (t *tank) Holders(ip netip.Addr) []string {
	var out []string
	for i, name := range t.names {
		list, err := t.Site.nodes[i].peer.Addresses()
		t.recordProblem(err)
		if slices.Contains(list, ip) {
			out = append(out, name)
		}
	}
	return out
}

func (t *tank) Now() time.Duration { return time.Since(t.began) }

// eventDelay is how long to wait for Events after an agent has settled. The agent writes them asynchronously.
const eventDelay = time.Second

// BeginStep is called before each scenario step. Before an expect-event step, it waits for eventDelay and then copies
// the real cluster's Events to the scenario's simulated Kubernetes. It does nothing for other steps.
func (t *tank) BeginStep(_, text string) {
	if !strings.HasPrefix(text, "expect-event ") {
		return
	}
	time.Sleep(eventDelay)
	ctx, cancel := context.WithTimeout(context.Background(), pushTimeout)
	defer cancel()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recordProblemLocked(t.syncEvents(ctx))
}

func (t *tank) Note(string, string) {}

// Report returns an empty report. It has no log hash, because runs in a real cluster are not deterministic.
func (t *tank) Report() runner.Report { return runner.Report{} }

// recordProblem saves an error so that the next call of Problems reports it. A nil error is ignored. The caller must
// not hold t.mu.
func (t *tank) recordProblem(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recordProblemLocked(err)
}

func (t *tank) recordProblemLocked(err error) {
	if err != nil {
		t.problems = append(t.problems, t.stripRunPrefix(err.Error()))
	}
}

func (t *tank) Problems() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.problems
	t.problems = nil
	return p
}

// stripRunPrefix converts the real cluster's object names in the given text back to the names that the scenario uses.
// It does so by removing this run's name prefix wherever it occurs.
func (t *tank) stripRunPrefix(text string) string { return strings.ReplaceAll(text, t.run+"-", "") }

// store runs "towtank-agent store" on the named node, which lists the agent's units of work. It returns only the units
// that concern this scenario run's objects, under the names that the scenario uses.
func (t *tank) store(name string) ([]inspect.Unit, error) {
	n := t.node(name)
	if n == nil {
		return nil, nil // the pool controller is no node, and has no store
	}
	var all, mine []inspect.Unit
	if err := n.agent.query("store", &all); err != nil {
		return nil, fmt.Errorf("the agent of %s: %w", name, err)
	}
	for _, u := range all {
		ours := strings.Contains(u.Name, t.run+"-")
		u.Name = t.stripRunPrefix(u.Name)
		for i, a := range u.About {
			ours = ours || strings.Contains(a, t.run+"-")
			u.About[i] = t.stripRunPrefix(a)
		}
		if ours {
			mine = append(mine, u)
		}
	}
	return mine, nil
}

func (t *tank) Objects(node string, match func(unit string) bool) ([]string, error) {
	list, err := t.store(node)
	return units.Known(list, match), err
}

func (t *tank) Dump(node, what string) (string, error) {
	if what != "" && what != "store" {
		return fmt.Sprintf("# %s: %s: %s\n", node, what, whySkipStep(lang.ExpectDump{Where: what})), nil
	}
	var b strings.Builder
	units, err := t.store(node)
	fmt.Fprintf(&b, "# %s: store\n", node)
	for i := range units {
		units[i].Print(&b, "")
	}
	return b.String(), err
}

func (t *tank) Service(node, of string, client netip.Addr) (s inspect.Service, err error) {
	n := t.node(node)
	if n == nil {
		return s, fmt.Errorf("get: %s is no node", node)
	}
	if address, _, _ := strings.Cut(of, "/"); !strings.Contains(address, ":") {
		of = t.run + "-" + of
	}
	command := "service " + of
	if client.IsValid() {
		command += " --from " + client.String()
	}
	err = n.agent.query(command, &s)
	s.Name = t.stripRunPrefix(s.Name)
	for i := range s.Objects {
		s.Objects[i].Text = t.stripRunPrefix(s.Objects[i].Text)
	}
	return s, err
}

func (t *tank) Writes(string, func([]string) bool) (runner.Writes, error) {
	return runner.Writes{}, errors.New(whySkipStep(lang.ExpectWrites{}))
}

func (t *tank) Inject(runner.Machine, []sim.Field) (sim.Injected, error) {
	return sim.Injected{}, errors.New(whySkipStep(lang.Inject{}))
}

// Traced calls the given function, and always returns a nil packet trace. In a real cluster, packets are observed only
// at their source and destination.
func (t *tank) Traced(do func()) []runner.TraceLine {
	do()
	return nil
}
