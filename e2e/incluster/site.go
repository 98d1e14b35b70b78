//go:build linux

// Package incluster runs scenarios in a real cluster that has the agent. Its Pods are real, in Namespaces that go with
// the run, and probes are made by peers in them (e2e/peer). The machine on which it runs is the host outside.
//
//	scenario ──▶ simulated Kubernetes ──push──▶ API server ──▶ kubelets, controllers, agents
//	               ▲                               │
//	               └── addresses, status, Events ◀─┘        peers in Pods, on nodes, here ◀── probes
//
// A scenario changes the objects of a simulated Kubernetes, as on all backends. What changed there is written to the
// real API server under names of the run, and what the cluster says of it is read back.
package incluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"towtank/agent/shell"
	"towtank/e2e/cleanup"
	"towtank/e2e/peer"
	"towtank/e2e/remote"
	"towtank/sim/kube"
)

// Settings say which cluster it is, and what of it scenarios may use.
type Settings struct {
	Kubeconfig string // "": as kubectl finds it
	Image      string // that has towtank-peer; "": that of an agent
	// Free are addresses of the nodes' network that nobody has, FIRST-LAST: Egresses get them. "": there are none.
	Free string
}

// Names of what is made. Everything has the label, with the name of its run.
const (
	runLabel     = "towtank-run"
	servedPort   = 8080            // by nodes and the host outside, and by Pods that say nothing else
	startTimeout = 3 * time.Minute // a busy machine takes long to start a container
	// staleAfter is when a run that was killed has ended for certain: what it left is removed.
	staleAfter = 2 * time.Hour
)

// Reach is how processes in Pods are reached, and the host outside: *remote.Cluster everywhere but in tests.
type Reach interface {
	Exec(namespace, pod string, command ...string) (io.WriteCloser, *bufio.Reader, error)
	Peer(namespace, pod string) (p *peer.Client, mtu int, err error)
	// Here is a peer outside the cluster, with the address that a node sees.
	Here(node netip.Addr) (*peer.Client, netip.Addr, error)
}

// Site is what all files have in common: the nodes, with a peer on each.
type Site struct {
	*remote.Cluster
	reach             Reach
	runMu             sync.Mutex // one file at a time
	runs              int
	image             string
	run               string // of its own Namespace
	unregisterCleanup func() // that this is to be removed at the end
	nodes             []*node
	agents            agentSettings
	serviceCIDR       netip.Prefix // the IPv4 network of Services
	firstFreeIP       netip.Addr   // of the free addresses
	numFreeIPs        int          // how many there are
	// policyVersion is the version in which the cluster serves ClusterNetworkPolicies, "" if it has no such kind.
	policyVersion string

	outsideIP netip.Addr // the address of this machine that nodes see
	outside   *peer.Client
	// whyNoOutside says why nodes do not reach this machine, "" if they do.
	whyNoOutside string
}

// agentSettings are those of the agents that a scenario may ask for.
type agentSettings struct {
	ServiceCIDRs     []string `json:"serviceCIDRs"`
	TrafficMode      string   `json:"trafficMode"`
	TunnelType       string   `json:"tunnelType"`
	ProxyAll         bool     `json:"proxyAll"`
	LoadBalancerMode string   `json:"loadBalancerMode"`
}

// node is a real one.
type node struct {
	name, hostname string
	ip             netip.Addr
	podCIDR        netip.Prefix
	peer           *peer.Client // in its own network
	serveErr       error        // the port 8080 is
	agent          *agentSession
}

// agentSession answers questions about its state.
type agentSession struct {
	mu  sync.Mutex
	in  io.Writer
	out *bufio.Reader
}

// query reads what towtank-agent prints to a command, such as status. That has no spaces within its words.
func (a *agentSession) query(command string, into any) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, err := fmt.Fprintln(a.in, command); err != nil {
		return err
	}
	line, err := a.out.ReadBytes('\n')
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(line)) == 0 {
		return fmt.Errorf("towtank-agent %s fails", command)
	}
	return json.Unmarshal(line, into)
}

// agentCommandLoop has the agent's own program answer one command a line.
const agentCommandLoop = `while read -r command; do towtank-agent $command --json | tr -d '\n'; echo; done`

// Open finds the nodes of a cluster, and has a peer on each.
func Open(s Settings, c *remote.Cluster, r Reach) (*Site, error) {
	t := &Site{Cluster: c, reach: r, image: s.Image, run: fmt.Sprintf("tt%d-0", os.Getpid())}
	var err error
	if err := t.setFree(s.Free); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if err := t.discoverNodes(ctx); err != nil {
		return nil, err
	}
	if err := t.findPolicyVersion(ctx); err != nil {
		return nil, err
	}
	t.removeStaleRuns(ctx)
	if t.unregisterCleanup, err = cleanup.OnSignal(func() { t.remove(t.run) }); err != nil { // also at the end of the process
		return nil, err
	}
	if err := t.NewNamespace(ctx, t.run, map[string]string{runLabel: t.run}); err != nil {
		return nil, err
	}
	errs := make([]error, len(t.nodes))
	var all sync.WaitGroup
	for i, n := range t.nodes {
		all.Go(func() { errs[i] = t.startNodePeer(ctx, n) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return t, t.startOutsidePeer()
}

// Close removes what is on the nodes.
func (t *Site) Close() {
	t.remove(t.run)
	t.unregisterCleanup()
}

// setFree reads FIRST-LAST.
func (t *Site) setFree(text string) error {
	if text == "" {
		return nil
	}
	a, b, _ := strings.Cut(text, "-")
	first, err1 := netip.ParseAddr(a)
	last, err2 := netip.ParseAddr(b)
	if err1 != nil || err2 != nil || !first.Is4() || !last.Is4() || last.Less(first) {
		return fmt.Errorf("--free-addresses: found %q, allowed: FIRST-LAST, two IPv4 addresses", text)
	}
	t.firstFreeIP, t.numFreeIPs = first, int(ipv4ToUint(last)-ipv4ToUint(first))+1
	return nil
}

// ipv4ToUint returns an IPv4 address as one.
func ipv4ToUint(a netip.Addr) uint32 {
	b := a.As4()
	return uint32(b[0])<<24 | uint32(b[1])<<16 | uint32(b[2])<<8 | uint32(b[3])
}

// addToIPv4 returns the address so many after one.
func addToIPv4(a netip.Addr, n int) netip.Addr {
	v := ipv4ToUint(a) + uint32(n)
	return netip.AddrFrom4([4]byte{byte(v >> 24), byte(v >> 16), byte(v >> 8), byte(v)})
}

// discoverNodes reads which nodes are ready and have an agent that is, and how the agents are set.
func (t *Site) discoverNodes(ctx context.Context) error {
	core := t.Kube.CoreV1()
	nodes, err := core.Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	agents, err := t.Agents(ctx)
	if err != nil && !errors.Is(err, remote.ErrNoAgent) {
		return err
	}
	for i := range nodes.Items {
		o := &nodes.Items[i]
		p := agents[o.Name]
		hasAgent := p != nil && p.DeletionTimestamp == nil && isReady(p.Status.Conditions)
		n := &node{name: o.Name, hostname: o.Labels[corev1.LabelHostname]}
		for _, a := range o.Status.Addresses {
			if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP && ip.Is4() &&
				!n.ip.IsValid() {
				n.ip = ip
			}
		}
		for _, text := range o.Spec.PodCIDRs {
			if p, err := netip.ParsePrefix(text); err == nil && p.Addr().Is4() {
				n.podCIDR = p.Masked()
			}
		}
		ready := slices.ContainsFunc(o.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
		if !hasAgent || !ready || !n.ip.IsValid() || !n.podCIDR.IsValid() {
			continue
		}
		if t.image == "" {
			t.image = p.Spec.Containers[0].Image
		}
		in, out, err := t.reach.Exec(p.Namespace, p.Name, "sh", "-c", agentCommandLoop)
		if err != nil {
			return err
		}
		n.agent = &agentSession{in: in, out: out}
		t.nodes = append(t.nodes, n)
		m, err := core.ConfigMaps(p.Namespace).Get(ctx, "towtank-agent", metav1.GetOptions{})
		if err != nil {
			return fmt.Errorf("the settings of the agents: %w", err)
		}
		if err := yaml.Unmarshal([]byte(m.Data["settings.yaml"]), &t.agents); err != nil {
			return fmt.Errorf("the settings of the agents: %w", err)
		}
	}
	if len(t.nodes) == 0 {
		return fmt.Errorf("none of %d nodes is ready and has an agent of Towtank that is: towtank check says why",
			len(nodes.Items))
	}
	if len(t.agents.ServiceCIDRs) == 0 { // as the agents find them
		if c, err := t.Kube.NetworkingV1().ServiceCIDRs().Get(ctx, "kubernetes", metav1.GetOptions{}); err == nil {
			t.agents.ServiceCIDRs = c.Spec.CIDRs
		}
	}
	for _, text := range t.agents.ServiceCIDRs {
		if p, err := netip.ParsePrefix(text); err == nil && p.Addr().Is4() {
			t.serviceCIDR = p.Masked()
		}
	}
	if !t.serviceCIDR.IsValid() || t.serviceCIDR.Bits() > 24 {
		return fmt.Errorf("the network of Services is %v: scenarios need an IPv4 network of 256 addresses",
			t.agents.ServiceCIDRs)
	}
	return nil
}

func isReady(list []corev1.PodCondition) bool {
	return slices.ContainsFunc(list, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// nodeRoot is where the Pod on a node has the node's own files.
const nodeRoot = "/node"

// startNodePeer starts the peer in a node's own network.
func (t *Site) startNodePeer(ctx context.Context, n *node) error {
	pod := remote.PodOn(n.name, n.name, t.image, staleAfter)
	pod.Labels = map[string]string{runLabel: t.run}
	pod.Spec.HostNetwork = true
	// For addresses that a scenario adds by hand, see holdAddressScript.
	c := &pod.Spec.Containers[0]
	c.SecurityContext = &corev1.SecurityContext{
		Capabilities: &corev1.Capabilities{Add: []corev1.Capability{"NET_ADMIN", "SYS_CHROOT"}},
	}
	c.VolumeMounts = []corev1.VolumeMount{{Name: "node", MountPath: nodeRoot, ReadOnly: true}}
	pod.Spec.Volumes = []corev1.Volume{{Name: "node", VolumeSource: corev1.VolumeSource{
		HostPath: &corev1.HostPathVolumeSource{Path: "/"},
	}}}
	pods := t.Kube.CoreV1().Pods(t.run)
	got, err := pods.Create(ctx, pod, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	for got.Status.Phase != corev1.PodRunning {
		select {
		case <-ctx.Done():
			return fmt.Errorf("on node %s no Pod started within %s: %s", n.name, startTimeout, whyNotStarted(got))
		case <-time.After(200 * time.Millisecond):
		}
		if now, err := pods.Get(ctx, pod.Name, metav1.GetOptions{}); err == nil {
			got = now
		}
	}
	// On a new cluster kubelets bring the agents the key of their gossip after up to two minutes.
	for {
		var r shell.Report
		if err := n.agent.query("status", &r); err != nil {
			return fmt.Errorf("the agent of node %s: %w", n.name, err)
		}
		why := t.missingMember(n, r)
		if why == "" {
			break
		}
		select {
		case <-ctx.Done():
			return errors.New(why)
		case <-time.After(time.Second):
		}
	}
	n.peer, _, err = t.reach.Peer(t.run, pod.Name)
	return err
}

// missingMember says whom the agent of a node does not take for alive, "" if it hears all.
// Who has an Egress IP depends on it.
func (t *Site) missingMember(n *node, r shell.Report) string {
	for _, o := range t.nodes {
		if !slices.Contains(r.Alive, o.name) {
			return fmt.Sprintf("the agent of node %s does not hear that of %s", n.name, o.name)
		}
	}
	return ""
}

// whyNotStarted says what a Pod waits for.
func whyNotStarted(p *corev1.Pod) string {
	for _, c := range p.Status.ContainerStatuses {
		if w := c.State.Waiting; w != nil && w.Message != "" {
			return w.Reason + ": " + w.Message
		}
	}
	if p.Status.Message != "" {
		return p.Status.Reason + ": " + p.Status.Message
	}
	return "it is " + strings.ToLower(string(p.Status.Phase))
}

// startOutsidePeer starts the host outside: this machine.
func (t *Site) startOutsidePeer() (err error) {
	if t.outside, t.outsideIP, err = t.reach.Here(t.nodes[0].ip); err != nil {
		return err
	}
	if slices.ContainsFunc(t.nodes, func(n *node) bool { return n.ip == t.outsideIP }) {
		t.whyNoOutside = "this machine is a node, so there is no host outside"
		return nil
	}
	if err := serve(t.outside, "outside", nil); err != nil {
		t.whyNoOutside = "this machine cannot be the host outside: " + err.Error()
		return nil
	}
	for _, n := range t.nodes {
		r, err := n.peer.Dial(peer.Flow{Proto: "tcp", To: t.outsideIP, Port: servedPort, Token: "here"})
		if err != nil {
			return err
		}
		if r.Verdict != peer.OK {
			t.whyNoOutside = fmt.Sprintf("node %s does not reach %s:%d on this machine, which is the host outside", n.name,
				t.outsideIP, servedPort)
		}
	}
	return nil
}

// serve has a peer serve ports, in a name; none: 8080 of TCP and UDP.
func serve(p *peer.Client, name string, ports []kube.PodPort) error {
	if len(ports) == 0 {
		ports = []kube.PodPort{{Port: servedPort, Protocol: corev1.ProtocolTCP},
			{Port: servedPort, Protocol: corev1.ProtocolUDP}}
	}
	for _, at := range ports {
		if at.Protocol == corev1.ProtocolSCTP {
			continue // the peer has none: probes of it are skipped with that reason
		}
		port := peer.Port{Proto: strings.ToLower(string(at.Protocol)), Port: at.Port, Name: name}
		if err := p.Serve(port); err != nil {
			return err
		}
	}
	return nil
}

// remove removes what a run made, as far as the API server answers. The cluster ends its Pods by itself.
func (t *Site) remove(run string) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	selector := metav1.ListOptions{LabelSelector: runLabel + "=" + run}
	var errs []error
	// Services and Pods would go with their Namespaces, but later: the next run wants the addresses of Services, and a
	// scenario may have given a Pod an hour to end.
	for _, kind := range slices.Backward(pushedKinds) {
		if (!kind.Namespaced() || kind == kube.KindService || kind == kube.KindPod) && t.serves(kind) {
			errs = append(errs, t.removeAll(ctx, kind, selector))
		}
	}
	if err := errors.Join(errs...); err != nil {
		fmt.Fprintf(os.Stderr, "what has the label %s=%s stays: %v\n", runLabel, run, err)
	}
}

func (t *Site) removeAll(ctx context.Context, kind kube.Kind, selector metav1.ListOptions) error {
	r := t.Dynamic.Resource(t.resourceOf(kind))
	list, err := r.List(ctx, selector)
	if err != nil {
		return err
	}
	for i := range list.Items {
		o := &list.Items[i]
		var options metav1.DeleteOptions
		if o.GetDeletionTimestamp() != nil {
			if kind != kube.KindPod {
				continue
			}
			options.GracePeriodSeconds = ptr.To[int64](0)
		}
		if err := r.Namespace(o.GetNamespace()).Delete(ctx, o.GetName(), options); err != nil && !isNotFound(err) {
			return err
		}
	}
	return nil
}

// removeStaleRuns removes what runs left that were killed.
func (t *Site) removeStaleRuns(ctx context.Context) {
	list, err := t.Kube.CoreV1().Namespaces().List(ctx, metav1.ListOptions{LabelSelector: runLabel})
	if err != nil {
		return // creating ours will say it
	}
	for i := range list.Items {
		ns := &list.Items[i]
		if time.Since(ns.CreationTimestamp.Time) > staleAfter && ns.DeletionTimestamp == nil {
			t.remove(ns.Labels[runLabel])
		}
	}
}

// nextRun names the next run.
func (t *Site) nextRun() string {
	t.runs++
	return fmt.Sprintf("tt%d-%d", os.Getpid(), t.runs)
}
