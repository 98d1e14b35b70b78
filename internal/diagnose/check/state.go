package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/ptr"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config/settings"
	"towtank/internal/remote"
	"towtank/lib/version"
	"towtank/sim/netpol"
)

// clusterState is a snapshot of the API objects that are needed to plan probes and to explain failures.
type clusterState struct {
	nodes             []corev1.Node
	agents            map[string]*corev1.Pod // by node
	noAgent           error                  // set if the cluster has no agent at all
	events            []corev1.Event         // recent Events about Nodes
	settings          settings.File
	egress            []v1beta1.Egress
	apiAddrs          []netip.AddrPort            // addresses of the Service default/kubernetes
	balancers         []corev1.Service            // the Services of type LoadBalancer
	dns               *corev1.Service             // nil if none was found
	nodesByService    map[string][]string         // the node of each ready endpoint
	backendsByService map[string][]netip.AddrPort // the addresses of the ready endpoints
	policies          *netpol.State               // nil if there are none, or if nothing has failed
}

func (c *cluster) readState(ctx context.Context) (*clusterState, error) {
	f := &clusterState{nodesByService: map[string][]string{}, backendsByService: map[string][]netip.AddrPort{}}
	core := c.Kube.CoreV1()
	nodes, err := core.Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	f.nodes = nodes.Items
	f.agents, f.noAgent = c.Agents(ctx)
	if f.noAgent != nil && !errors.Is(f.noAgent, remote.ErrNoAgent) {
		return nil, f.noAgent
	}
	// If the settings cannot be read, explanations assume the default settings.
	f.settings.Settings = settings.Defaults()
	if f.noAgent == nil {
		m, err := core.ConfigMaps(f.agentOrAny("").Namespace).Get(ctx, "towtank-agent", metav1.GetOptions{})
		if err == nil {
			file, _ := settings.ParseLenient([]byte(m.Data["settings.yaml"]))
			f.settings = *file
		}
	}
	// Agents write Events about Nodes here. One in another namespace may be a tenant's.
	aboutNodes := metav1.ListOptions{FieldSelector: "involvedObject.kind=Node"}
	events, err := core.Events(metav1.NamespaceDefault).List(ctx, aboutNodes)
	if err != nil {
		return nil, err
	}
	f.events = currentEvents(events.Items, time.Now())
	api, err := core.Services("default").Get(ctx, "kubernetes", metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	for _, ip := range parseAddrs(api.Spec.ClusterIPs) {
		f.apiAddrs = append(f.apiAddrs, netip.AddrPortFrom(ip, uint16(api.Spec.Ports[0].Port)))
	}
	services, err := core.Services("").List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	var system []corev1.Service
	for _, svc := range services.Items {
		if svc.Namespace == metav1.NamespaceSystem {
			system = append(system, svc)
		}
		if svc.Spec.Type == corev1.ServiceTypeLoadBalancer && svc.DeletionTimestamp == nil {
			f.balancers = append(f.balancers, svc)
		}
	}
	f.dns = findDNS(system)
	egress, err := c.CRD.Egresses().List(ctx, metav1.ListOptions{})
	if err == nil {
		f.egress = egress.Items
	} else if !apierrors.IsNotFound(err) { // without the definition there is no Egress
		return nil, err
	}
	ofServices := metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName}
	list, err := c.Kube.DiscoveryV1().EndpointSlices("").List(ctx, ofServices)
	if err != nil {
		return nil, err
	}
	for i := range list.Items {
		s := &list.Items[i]
		name := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		for _, e := range s.Endpoints {
			if e.Conditions.Ready == nil || *e.Conditions.Ready {
				f.nodesByService[name] = append(f.nodesByService[name], ptr.Deref(e.NodeName, ""))
				f.backendsByService[name] = append(f.backendsByService[name], backendsOf(e, s.Ports)...)
			}
		}
	}
	return f, nil
}

// backendsOf returns the addresses of the endpoint e, each combined with the lowest port number among the given ports.
// For the DNS Service, this selects port 53 instead of the metrics port.
func backendsOf(e discoveryv1.Endpoint, ports []discoveryv1.EndpointPort) (out []netip.AddrPort) {
	lowest := int32(math.MaxUint16)
	for _, p := range ports {
		lowest = min(lowest, ptr.Deref(p.Port, lowest))
	}
	for _, ip := range parseAddrs(e.Addresses) {
		out = append(out, netip.AddrPortFrom(ip, uint16(lowest)))
	}
	return out
}

// whyNotReady returns the reason why a Node is not ready, or "" if the Node is ready.
func whyNotReady(n *corev1.Node) string {
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady {
			if c.Status == corev1.ConditionTrue {
				return ""
			}
			return fmt.Sprintf("Node %s is not ready: %s", n.Name, cmp.Or(c.Message, c.Reason))
		}
	}
	return fmt.Sprintf("Node %s is not ready: no kubelet has written its status", n.Name)
}

// awaitNodes waits up to limit while a Node is about to become ready, and updates f.nodes. A kubelet notices
// its network plugin some seconds after the rollout of the agents has ended.
func (c *cluster) awaitNodes(ctx context.Context, f *clusterState, limit time.Duration) {
	if !f.hasStartingNode() {
		return
	}
	haveStarted := func(ctx context.Context) (bool, error) {
		if nodes, err := c.Kube.CoreV1().Nodes().List(ctx, metav1.ListOptions{}); err == nil {
			f.nodes = nodes.Items
		}
		return !f.hasStartingNode(), nil
	}
	_ = wait.PollUntilContextTimeout(ctx, time.Second, limit, true, haveStarted) // agentChecks reports the others
}

// hasStartingNode reports whether a Node has a ready agent, and a kubelet that still reports it as not ready.
func (f *clusterState) hasStartingNode() bool {
	isNotReady := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionFalse
	}
	return slices.ContainsFunc(f.nodes, func(n corev1.Node) bool {
		if f.agents[n.Name] == nil {
			return false
		}
		_, isAgentReady := readySince(f.agents[n.Name])
		return isAgentReady && slices.ContainsFunc(n.Status.Conditions, isNotReady)
	})
}

// nodeProblem describes what is wrong with the named node, according to the Kubernetes API. It detects a Node that is
// not ready, an agent that is missing or not ready, and a problem that the agent reports in an Event. It returns "" for
// a healthy or unknown node.
func (f *clusterState) nodeProblem(node string) string {
	i := slices.IndexFunc(f.nodes, func(n corev1.Node) bool { return n.Name == node })
	if i < 0 {
		return ""
	}
	notReady := whyNotReady(&f.nodes[i])
	agent := f.agents[node]
	if agent == nil {
		return cmp.Or(notReady, "no agent of Towtank runs on "+node)
	}
	if why := startFailure(agent); why != "" {
		return fmt.Sprintf("the agent on %s cannot start: %s", node, why)
	}
	_, ready := readySince(agent)
	e := f.lastingWarning(&f.nodes[i], agent)
	switch {
	case notReady != "" && e != nil:
		return fmt.Sprintf("%s; its agent says %s: %s", notReady, e.Reason, e.Message)
	case notReady != "":
		return notReady
	case ready && e == nil && reportsPoolAddress(&f.nodes[i]): // the agent records its Event only once
		return fmt.Sprintf("the kubelet on %s reports an Egress or load-balancer IP as the node's InternalIP: "+
			"set its --node-ip", node)
	case ready && e == nil:
		return ""
	case e != nil:
		return fmt.Sprintf("the agent on %s says %s: %s", node, e.Reason, e.Message)
	case agent.DeletionTimestamp != nil:
		return fmt.Sprintf("the agent on %s is being deleted", node)
	}
	return fmt.Sprintf("the agent on %s is not ready: %s", node, whyNotStarted(agent, nil))
}

// agentChecks returns a failed Check for each node that has a problem, or a single passed Check if all nodes are
// healthy.
func (f *clusterState) agentChecks() (out []Check) {
	for i := range f.nodes {
		if why := f.nodeProblem(f.nodes[i].Name); why != "" {
			out = append(out, Check{What: "Agents", To: f.nodes[i].Name, Why: why})
		}
	}
	if len(out) == 0 {
		out = append(out, Check{What: "Agents", OK: true, To: fmt.Sprintf("ready on %d nodes", len(f.nodes))})
	}
	return out
}

// agentOrAny returns the agent Pod on the named node. If that node has no agent, it returns the agent Pod of another
// node. The cluster must have at least one agent.
func (f *clusterState) agentOrAny(node string) *corev1.Pod {
	return cmp.Or(f.agents[node], f.agents[slices.Min(slices.Collect(maps.Keys(f.agents)))])
}

// versionCheck returns a Check that lists the version of this program and the images that the agents run.
func (f *clusterState) versionCheck() Check {
	count := map[string]int{}
	for _, p := range f.agents {
		count[p.Spec.Containers[0].Image]++
	}
	text := "towtank " + version.Source()
	for _, image := range slices.Sorted(maps.Keys(count)) {
		text += fmt.Sprintf("; %s on %d of %d nodes", image, count[image], len(f.nodes))
	}
	return Check{What: "Version", OK: true, To: text}
}

// sampleNodes returns at most n of the ready nodes, sorted by name. It chooses them at random, so that repeated runs
// cover a large cluster.
func (f *clusterState) sampleNodes(n int) []corev1.Node {
	ready := slices.DeleteFunc(slices.Clone(f.nodes), func(n corev1.Node) bool { return whyNotReady(&n) != "" })
	rand.Shuffle(len(ready), func(i, j int) { ready[i], ready[j] = ready[j], ready[i] })
	ready = ready[:min(n, len(ready))]
	slices.SortFunc(ready, func(a, b corev1.Node) int { return strings.Compare(a.Name, b.Name) })
	return ready
}
