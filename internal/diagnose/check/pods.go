package check

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/peer"
	"towtank/internal/remote"
)

// podPrefix precedes the node name in the display name of a test Pod on the Pod network, as in "Pod/node1". A
// host-network test Pod is shown under the bare node name.
const podPrefix = "Pod/"

// client is a test Pod from which connectivity probes are sent, with a handle to the test program (towtank-peer) that
// runs in it. The Pod is on the Pod network or on the host network.
type client struct {
	name         string // as in the table
	node         string
	inPodNetwork bool
	ips          []netip.Addr
	mtu          int // of a Pod's link
	peer         dialer
}

// dialer controls the test program (towtank-peer) in a Pod. It is the subset of peer.Client that this package uses. Its
// calls have no timeout, so they block if a kubelet stalls.
type dialer interface {
	Serve(peer.Port) error
	Dial(peer.Flow) (peer.Result, error)
	Transfer(f peer.Flow, bytes int64) (sent, received string, err error)
	Resolve(name string) ([]netip.Addr, error)
}

// unlessDone runs the given function in a goroutine, and returns its result and true. If ctx ends first, unlessDone
// returns false immediately. The function then keeps running, and its result is discarded.
func unlessDone[T any](ctx context.Context, call func() T) (result T, ok bool) {
	done := make(chan T, 1)
	go func() { done <- call() }()
	select {
	case result = <-done:
		return result, true
	case <-ctx.Done():
		return result, false
	}
}

// podOn returns the manifest of a test Pod for the named node. The Pod uses the host network if hostNetwork is true.
// Only Pods on the Pod network get the label that the test Service selects.
func (s *testNamespace) podOn(node, image string, hostNetwork bool) *corev1.Pod {
	name := "pod-" + node
	labels := map[string]string{labelKey: serviceName}
	if hostNetwork {
		name = "node-" + node
		labels = map[string]string{labelKey: "node"}
	}
	pod := remote.PodOn(node, name, image, time.Until(s.end)+staleAfter)
	pod.Labels = labels
	pod.Spec.HostNetwork = hostNetwork
	return pod
}

// startClients starts two test Pods on each of the given nodes, one on the Pod network and one on the host network. It
// returns a client for each Pod that started. It also returns a failed Check for each node on which a Pod did not
// start, or a single passed Check if all Pods started.
func (s *testNamespace) startClients(ctx context.Context, f *clusterState, sample []corev1.Node, image string) (
	clients []*client, checks []Check, err error,
) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.podStart)
	defer cancel()
	var nodes []string
	for i := range sample {
		nodes = append(nodes, sample[i].Name)
	}
	all := make([]*client, 2*len(nodes))
	errs := make([]error, len(all))
	var wait sync.WaitGroup
	for i := range all {
		image := image
		if image == "" {
			image = f.agentOrAny(nodes[i/2]).Spec.Containers[0].Image
		}
		wait.Go(func() {
			pod := s.podOn(nodes[i/2], image, i%2 == 1)
			all[i], errs[i] = s.startClient(ctx, pod)
			if errs[i] != nil && !pod.Spec.HostNetwork {
				s.withdraw(pod)
			}
		})
	}
	wait.Wait()
	for i, c := range all {
		if errs[i] == nil {
			clients = append(clients, c)
			continue
		}
		x := Check{What: "Pods", To: nodes[i/2], Why: fmt.Sprintf("on %s %v", nodes[i/2], errs[i])}
		// both Pods usually fail for the same reason
		if !slices.ContainsFunc(checks, func(c Check) bool { return c.To == x.To }) {
			checks = append(checks, x)
		}
	}
	if len(checks) == 0 {
		how := fmt.Sprintf("%d started within %.0f s", len(all), time.Since(began).Seconds()+0.5)
		if len(nodes) < len(f.nodes) {
			how += fmt.Sprintf(", on %d of the %d nodes", len(nodes), len(f.nodes))
		}
		checks = append(checks, Check{What: "Pods", OK: true, To: how})
	}
	return clients, checks, nil
}

// withdraw deletes a test Pod in which no server was started. The Pod could otherwise become an endpoint of the test
// Service, and refuse its share of every client's connections.
func (s *testNamespace) withdraw(pod *corev1.Pod) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_ = s.Kube.CoreV1().Pods(s.name).Delete(ctx, pod.Name, metav1.DeleteOptions{}) // The run fails in any case.
}

// startClient creates the given test Pod, waits until the Pod is running, and starts the test program (towtank-peer) in
// it.
func (s *testNamespace) startClient(ctx context.Context, pod *corev1.Pod) (*client, error) {
	pods := s.Kube.CoreV1().Pods(s.name)
	got, err := pods.Create(ctx, pod, metav1.CreateOptions{})
	if err != nil {
		return nil, explainTimeout(ctx, err)
	}
	for got.Status.Phase != corev1.PodRunning || len(got.Status.PodIPs) == 0 {
		select {
		case <-ctx.Done():
			limit := s.timeouts.podStart.Round(time.Second)
			return nil, fmt.Errorf("no Pod started within %s (see --timeout): %s", limit, s.diagnosePod(got))
		case <-time.After(250 * time.Millisecond):
		}
		if now, err := pods.Get(ctx, pod.Name, metav1.GetOptions{}); err == nil {
			got = now
		}
	}
	c := &client{name: pod.Spec.NodeName, node: pod.Spec.NodeName, inPodNetwork: !pod.Spec.HostNetwork}
	for _, ip := range got.Status.PodIPs {
		c.ips = append(c.ips, parseAddrs([]string{ip.IP})...)
	}
	if c.inPodNetwork {
		c.name = podPrefix + c.node
	}
	err, answered := unlessDone(ctx, func() error { return s.connect(c, pod.Name) })
	if !answered {
		limit := s.timeouts.podStart.Round(time.Second)
		return nil, fmt.Errorf("a Pod runs, but no command has started in it within %s (see --timeout)", limit)
	}
	return c, err
}

// connect starts the test program (towtank-peer) in the named Pod, and stores its handle and the Pod's MTU in the
// client c. If the Pod is on the Pod network, connect also makes the program listen on peerPort for TCP and UDP.
func (s *testNamespace) connect(c *client, pod string) (err error) {
	if c.peer, c.mtu, err = s.startPeer(s.name, pod); err != nil {
		return fmt.Errorf("a Pod runs, but nothing can be started in it: %w", err)
	}
	if !c.inPodNetwork {
		return nil
	}
	for _, proto := range []string{"tcp", "udp"} {
		if err := c.peer.Serve(peer.Port{Proto: proto, Port: peerPort, Name: c.node}); err != nil {
			return err
		}
	}
	return nil
}

// diagnosePod explains why a Pod has not started, from its container status or its newest warning Event.
func (s *testNamespace) diagnosePod(pod *corev1.Pod) string {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	of := metav1.ListOptions{FieldSelector: "involvedObject.name=" + pod.Name}
	list, err := s.Kube.CoreV1().Events(s.name).List(ctx, of)
	if err != nil {
		return explainTimeout(ctx, err).Error()
	}
	return whyNotStarted(pod, list.Items)
}

func whyNotStarted(pod *corev1.Pod, events []corev1.Event) string {
	for _, c := range pod.Status.ContainerStatuses {
		switch {
		case c.State.Waiting != nil && c.State.Waiting.Message != "":
			return fmt.Sprintf("%s: %s", c.State.Waiting.Reason, c.State.Waiting.Message)
		case c.State.Terminated != nil:
			return fmt.Sprintf("its container ended: %s", c.State.Terminated.Reason)
		case c.State.Running != nil:
			return "its container runs since " + c.State.Running.StartedAt.UTC().Format(time.TimeOnly) + " UTC"
		}
	}
	if e := newestWarning(events); e != nil { // for example, its network or a volume failed
		return fmt.Sprintf("%s: %s", e.Reason, e.Message) + pluginHint(e.Message)
	}
	return "its kubelet says nothing about it"
}

// pluginNotFound matches the error that a container runtime reports when it cannot find a CNI plugin. The submatch is
// the first directory that the runtime searched.
var pluginNotFound = regexp.MustCompile(`failed to find plugin "[^"]+" in path \[([^ \]]+)`)

// pluginHint returns advice to set the chart value cni.binDir if the given Event message says that the container
// runtime did not find a CNI plugin. For any other message, it returns "". Some runtimes, such as Debian's, do not
// search the chart's default directory.
func pluginHint(message string) string {
	if m := pluginNotFound.FindStringSubmatch(message); m != nil {
		return "; set the chart value cni.binDir=" + m[1]
	}
	return ""
}
