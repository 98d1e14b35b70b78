//go:build linux

// Package incluster is the backend "cluster", which runs scenarios in a real cluster that has Towtank installed. The
// Pods are real, in Namespaces that are deleted after the run, and peers in them (internal/peer) send the probes. The
// machine that runs the scenario acts as the external host. Start reading at Site.Run.
//
//	scenario ──▶ simulated Kubernetes ──push──▶ API server ──▶ kubelets, controllers, agents
//	               ▲                               │
//	               └── addresses, status, Events ◀─┘        peers in Pods, on nodes, here ◀── probes
//
// As on all backends, a scenario changes the objects of a simulated Kubernetes, called the model. Changed objects are
// written to the real API server, with the run's name as a prefix. Addresses, statuses and Events are read back into
// the model.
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

	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/internal/peer"
	"towtank/internal/remote"
	"towtank/lib/cleanup"
	"towtank/sim/kube"
)

// Settings selects the cluster in which scenarios run, and the image and addresses that they may use.
type Settings struct {
	Kubeconfig string // path of the kubeconfig file; "" finds it as kubectl does
	Image      string // an image with towtank-peer; "" uses an agent's image
	// Free is a range FIRST-LAST of unused IPv4 addresses in the nodes' network, for use as Egress IPs. If it is "",
	// scenarios that need such addresses are skipped.
	Free string
}

// These are the label, the server port and the time limits for running scenarios in a real cluster.
const (
	runLabel     = "towtank-run"   // labels a run's objects with the run's name
	servedPort   = 8080            // of nodes, the external host, and Pods without declared ports
	startTimeout = 3 * time.Minute // a busy machine takes long to start a container
	// staleAfter is the age at which a run has certainly ended, so that objects which it left behind can be deleted.
	staleAfter = 2 * time.Hour
)

// Reach is the interface for starting processes in a real cluster's Pods, and on the host outside the cluster.
// *remote.Cluster implements the interface, and tests supply a fake.
type Reach interface {
	Exec(namespace, pod string, command ...string) (io.WriteCloser, *bufio.Reader, error)
	Peer(namespace, pod string) (p *peer.Client, mtu int, err error)
	// Here starts a peer outside the cluster, and returns the address that the given node sees for it.
	Here(node netip.Addr) (*peer.Client, netip.Addr, error)
}

// Site is a real cluster that is prepared for running scenarios. It holds the state that all runs share: the nodes that
// scenarios can use, the agents' settings, and a test traffic program (package peer) on each of those nodes and on this
// machine.
type Site struct {
	*remote.Cluster
	reach             Reach
	runMu             sync.Mutex // lets one scenario run at a time
	runs              int
	image             string
	run               string // the Namespace of the node peers, and their run label
	unregisterCleanup func() // cancels the removal on a signal or at exit
	nodes             []*node
	agents            *settings.File
	serviceCIDR       netip.Prefix // the IPv4 network of Services
	firstFreeIP       netip.Addr   // start of the range Settings.Free
	numFreeIPs        int          // size of that range
	// policyVersion is the version in which the cluster serves ClusterNetworkPolicies, "" if it has no such kind.
	policyVersion string

	outsideIP netip.Addr // the address of this machine, as the nodes see it
	outside   *peer.Client
	// whyNoOutside is the reason why this machine cannot be the external host, or "" if it can.
	whyNoOutside string
}

// node is a node of the real cluster that scenarios can use.
type node struct {
	name, hostname string
	ip             netip.Addr
	podCIDR        netip.Prefix
	peer           *peer.Client // runs on the node's host network
	serveErr       error        // set if the peer could not listen on servedPort
	agent          *agentSession
}

// agentSession is a shell in an agent's Pod that runs towtank-agent commands, one at a time.
type agentSession struct {
	mu  sync.Mutex
	in  io.Writer
	out *bufio.Reader
}

// query runs towtank-agent with the given command, such as "status", and decodes the JSON output into the given value.
// The shell splits the command at spaces, so an argument cannot contain a space.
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

// agentCommandLoop is a shell script that runs towtank-agent for each input line, and prints its JSON output as one
// line.
const agentCommandLoop = `while read -r command; do towtank-agent $command --json | tr -d '\n'; echo; done`

// Open prepares a cluster for scenarios. It finds the ready IPv4 nodes that have a ready agent, and deletes objects
// that killed scenario runs left behind. It then starts the test traffic program (package peer) on each of those nodes
// and on this machine.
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
	// The cleanup also runs when the process exits normally.
	if t.unregisterCleanup, err = cleanup.OnSignal(func() { t.remove(t.run) }); err != nil {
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

// Close deletes the Pods and the Namespace that Open created.
func (t *Site) Close() {
	t.remove(t.run)
	t.unregisterCleanup()
}

// setFree parses and stores the range of unused IPv4 addresses that scenarios may use as Egress IPs. The text has the
// form FIRST-LAST. An empty text means that there are no such addresses.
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

// ipv4ToUint returns an IPv4 address as an integer.
func ipv4ToUint(a netip.Addr) uint32 {
	b := a.As4()
	return uint32(b[0])<<24 | uint32(b[1])<<16 | uint32(b[2])<<8 | uint32(b[3])
}

// addToIPv4 adds the offset n to an IPv4 address. For example, 10.0.0.1 plus 2 is 10.0.0.3.
func addToIPv4(a netip.Addr, n int) netip.Addr {
	v := ipv4ToUint(a) + uint32(n)
	return netip.AddrFrom4([4]byte{byte(v >> 24), byte(v >> 16), byte(v >> 8), byte(v)})
}

// discoverNodes finds the ready IPv4 nodes that have a ready agent, and opens a session with each agent. It also reads
// the agents' settings and the Service CIDR.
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
		t.agents, _ = settings.ParseLenient([]byte(m.Data["settings.yaml"])) // a later release has more settings
	}
	if len(t.nodes) == 0 {
		return fmt.Errorf("none of %d nodes is ready and has an agent of Towtank that is: towtank check says why",
			len(nodes.Items))
	}
	return t.findServiceCIDR(ctx)
}

// findServiceCIDR sets serviceCIDR to the cluster's IPv4 Service CIDR, which must have at least 256 addresses.
func (t *Site) findServiceCIDR(ctx context.Context) error {
	cidrs := slices.Clone(t.agents.ServiceCIDRs)
	if len(cidrs) == 0 { // the agents use the same fallback
		if c, err := t.Kube.NetworkingV1().ServiceCIDRs().Get(ctx, "kubernetes", metav1.GetOptions{}); err == nil {
			for _, text := range c.Spec.CIDRs {
				p, _ := netip.ParsePrefix(text) // the API server has validated it
				cidrs = append(cidrs, p)
			}
		}
	}
	for _, p := range cidrs {
		if p.Addr().Is4() {
			t.serviceCIDR = p.Masked()
		}
	}
	if !t.serviceCIDR.IsValid() || t.serviceCIDR.Bits() > 24 {
		return fmt.Errorf("the network of Services is %v: scenarios need an IPv4 network of 256 addresses", cidrs)
	}
	return nil
}

func isReady(list []corev1.PodCondition) bool {
	return slices.ContainsFunc(list, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// nodeRoot is the path at which a node's root file system is mounted in the host-network test Pod on that node.
const nodeRoot = "/node"

// startNodePeer creates a host-network Pod on node n, and starts the test traffic program (towtank-peer) in the Pod.
// Before starting the program, it waits until the node's agent considers every node in t.nodes alive.
func (t *Site) startNodePeer(ctx context.Context, n *node) error {
	pod := remote.PodOn(n.name, n.name, t.image, staleAfter)
	pod.Labels = map[string]string{runLabel: t.run}
	pod.Spec.HostNetwork = true
	// holdAddressScript needs these privileges and the mount.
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
	// In a new cluster, the kubelet can take up to two minutes to deliver the gossip key to an agent.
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

// missingMember checks that the agent on node n considers every node in t.nodes alive, because the placement of Egress
// IPs depends on which nodes are alive. r is the agent's status report. missingMember returns a message about the first
// node that the agent does not consider alive, or "" if there is no such node.
func (t *Site) missingMember(n *node, r shell.Report) string {
	for _, o := range t.nodes {
		if !slices.Contains(r.Alive, o.name) {
			return fmt.Sprintf("the agent of node %s does not hear that of %s", n.name, o.name)
		}
	}
	return ""
}

// whyNotStarted describes why a Pod is not running yet, from its status.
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

// startOutsidePeer starts the test traffic program (package peer) on this machine, which plays the scenarios' external
// host. It also checks that every node can reach this machine. If the machine cannot play that role, startOutsidePeer
// stores the reason in t.whyNoOutside instead of returning an error.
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
			const format = "node %s does not reach %s:%d on this machine, which is the host outside"
			t.whyNoOutside = fmt.Sprintf(format, n.name, t.outsideIP, servedPort)
		}
	}
	return nil
}

// serve makes the test traffic program p listen on the given ports, and identify itself by the given name in its
// answers. SCTP ports are skipped. If no ports are given, the program listens on servedPort for TCP and UDP.
func serve(p *peer.Client, name string, ports []kube.PodPort) error {
	if len(ports) == 0 {
		ports = []kube.PodPort{{Port: servedPort, Protocol: corev1.ProtocolTCP},
			{Port: servedPort, Protocol: corev1.ProtocolUDP}}
	}
	for _, at := range ports {
		if at.Protocol == corev1.ProtocolSCTP {
			continue // this backend skips SCTP probes
		}
		port := peer.Port{Proto: strings.ToLower(string(at.Protocol)), Port: at.Port, Name: name}
		if err := p.Serve(port); err != nil {
			return err
		}
	}
	return nil
}

// remove deletes the objects of the named scenario run from the cluster, and prints any errors. It finds the objects by
// the label runLabel. It does not wait until Pods and Namespaces are gone.
func (t *Site) remove(run string) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	selector := metav1.ListOptions{LabelSelector: runLabel + "=" + run}
	var errs []error
	// Deleting a Namespace would also delete its Services and Pods, but too late: the next run needs the Services'
	// addresses, and a scenario may have given a Pod a grace period of an hour.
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
			options.GracePeriodSeconds = new(int64(0))
		}
		if err := r.Namespace(o.GetNamespace()).Delete(ctx, o.GetName(), options); err != nil && !isNotFound(err) {
			return err
		}
	}
	return nil
}

// removeStaleRuns deletes the objects of runs older than staleAfter, which were killed before they could clean up.
func (t *Site) removeStaleRuns(ctx context.Context) {
	list, err := t.Kube.CoreV1().Namespaces().List(ctx, metav1.ListOptions{LabelSelector: runLabel})
	if err != nil {
		return // creating the Site's Namespace will report the problem
	}
	for i := range list.Items {
		ns := &list.Items[i]
		if time.Since(ns.CreationTimestamp.Time) > staleAfter && ns.DeletionTimestamp == nil {
			t.remove(ns.Labels[runLabel])
		}
	}
}

// nextRun returns a unique name for the next scenario run, made of the process ID and a counter.
func (t *Site) nextRun() string {
	t.runs++
	return fmt.Sprintf("tt%d-%d", os.Getpid(), t.runs)
}
