package fuzz

import (
	"fmt"
	"slices"
	"strings"
)

// An episode is a scripted sequence of steps that random steps would hardly ever form. It runs after all temporary
// faults have ended, and finally deletes the objects that it created. Objects from earlier random steps still exist,
// and may change the results of the episode's probes. The probes therefore state no expectation, and the reference
// model checks them instead.
type episode struct {
	weight   int
	possible func(*generator) bool // reports whether the episode can run; nil means always
	run      func(*generator)
}

var episodes = []episode{
	{2, nil, (*generator).endpointsComeAndGo},
	{4, (*generator).defaultsToDSR, (*generator).endpointsComeAndGo},
	{2, nil, (*generator).stealAddresses},
	{4, func(g *generator) bool { return g.fewStandIns && g.opts.IPv4() }, (*generator).floodAddresses},
	{2, (*generator).usesPolicies, (*generator).hostilePolicies},
	{2, (*generator).usesPolicies, (*generator).stalePodEvent},
	{2, func(g *generator) bool { return g.usesClusterPolicies }, (*generator).staleNamespaceEvent},
	{3, (*generator).usesPolicies, (*generator).containerOutlivesPod},
	{1, nil, (*generator).restartSlowDeployment},
	{1, (*generator).mayFailWrites, (*generator).allNodesRefuse},
	{1, func(g *generator) bool { return g.mayFailWrites() && g.weights[topicAgents] > 0 },
		(*generator).deleteWhileAgentDown},
}

// mayFailWrites reports whether the scenario injects write faults and has no permanently broken node.
func (g *generator) mayFailWrites() bool { return g.weights[topicEffects] > 0 && g.brokenNode == "" }

// episodeNS is the namespace in which scripted step sequences (episodes) create their objects. The random actions never
// create, change or delete objects in this namespace.
const episodeNS = "stage"

// addEpisode appends a randomly chosen scripted sequence of steps, and its cleanup, with a probability of 60%. It adds
// nothing in the profile for real nodes.
func (g *generator) addEpisode() {
	g.reseed(episodeStream)
	if g.cfg.Profile == realProfile || g.chance(40) {
		return
	}
	var possible []episode
	for _, e := range episodes {
		if e.possible == nil || e.possible(g) {
			possible = append(possible, slices.Repeat([]episode{e}, e.weight)...)
		}
	}
	g.useNamespace(episodeNS)
	pick(g, possible...).run(g)
	g.endEpisode()
}

// endEpisode appends the steps that addCleanup has registered, newest first, and clears the list. If there were any, it
// also appends a settle step.
func (g *generator) endEpisode() {
	for _, step := range slices.Backward(g.cleanupSteps) {
		g.add("%s", step)
	}
	if len(g.cleanupSteps) > 0 {
		g.add("settle") // let the cleanup finish, because a "cni del" step is not retried if a later fault hits it
	}
	g.cleanupSteps = nil
}

// useNamespace adds a step that creates a Kubernetes Namespace with the given name, unless the scenario already has
// that Namespace.
func (g *generator) useNamespace(name string) {
	if !slices.Contains(g.namespaces, name) {
		g.namespaces = append(g.namespaces, name)
		g.add("namespace %s", name)
	}
}

// addCleanup formats a cleanup step and saves it. The next call of endEpisode appends the step to the scenario.
func (g *generator) addCleanup(format string, args ...any) {
	g.cleanupSteps = append(g.cleanupSteps, fmt.Sprintf(format, args...))
}

// newPodKey returns a NAMESPACE/NAME that no Pod has had. It increments g.counter.
func (g *generator) newPodKey(namespace string) string {
	g.counter++
	return fmt.Sprintf("%s/x%d", namespace, g.counter)
}

// tempPod creates a Pod and returns its NAMESPACE/NAME. options holds additional arguments of the "pod" step.
// endEpisode deletes the Pod.
func (g *generator) tempPod(namespace, node, options string) string {
	key := g.newPodKey(namespace)
	g.add("pod %s node=%s %s", key, node, options)
	g.addCleanup("pod-delete %s", key)
	return key
}

// tempObject creates a Kubernetes object, which endEpisode deletes. key is NAMESPACE/NAME or NAME. metadata holds
// additional metadata fields, and bodyYAML is the YAML that follows the metadata.
func (g *generator) tempObject(kind, key, metadata, bodyYAML string) {
	versions := map[string]string{
		"Service": "v1", "Pod": "v1", "NetworkPolicy": "networking.k8s.io/v1", "Egress": "crd.antrea.io/v1beta1",
		"Deployment": "apps/v1", "Job": "batch/v1", "EndpointSlice": "discovery.k8s.io/v1",
		"ExternalIPPool": "crd.antrea.io/v1beta1", "ClusterNetworkPolicy": "policy.networking.k8s.io/v1beta1",
	}
	names := "name: " + key
	if namespace, name, namespaced := strings.Cut(key, "/"); namespaced {
		names = fmt.Sprintf("name: %s, namespace: %s", name, namespace)
	}
	g.apply(strings.ReplaceAll(key, "/", "-"), fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {%s}\n%s\n",
		versions[kind], kind, joinNonEmpty(", ", names, metadata), bodyYAML))
	g.addCleanup("delete %s %s", strings.ToLower(kind), key)
}

// inFamily returns v4 if the cluster has IPv4, and otherwise v6.
func (g *generator) inFamily(v4, v6 string) string {
	if g.opts.IPv4() {
		return v4
	}
	return v6
}

// endpointsComeAndGo probes a Service before and after new endpoints appear and some old ones become unready. The
// clients reuse their UDP source ports, and the Service may have session affinity. Sometimes fragmented datagrams are
// sent in between.
func (g *generator) endpointsComeAndGo() {
	home := g.anyNode()
	entry := g.anyNode()
	var first []string
	for range g.between(3, 5) {
		first = append(first, g.tempPod(episodeNS, home, "app=calls"))
	}
	client := g.tempPod(episodeNS, entry, "")
	g.tempObject("Service", episodeNS+"/calls", "", fmt.Sprintf(`spec:
  type: LoadBalancer
  sessionAffinity: %s
  selector: {app: calls}
  ports: [{name: udp, port: 5060, protocol: UDP, targetPort: 8080}, {name: tcp, port: 80, targetPort: 8080}]
status: {loadBalancer: {ingress: [{ip: %q}]}}`, pick(g, "None", "ClientIP"), g.inFamily("192.0.2.40", "2001:db8::40")))
	const balancer = "probe ext -> lb/" + episodeNS + "/calls:"
	probes := []string{
		balancer + "udp sport=3005 next=" + entry, balancer + "udp sport=3006 next=" + entry,
		balancer + "tcp next=" + entry, fmt.Sprintf("probe %s -> svc/%s/calls:udp sport=3005", client, episodeNS),
	}
	probeAll := func() {
		g.add("settle")
		for _, p := range probes {
			g.add("%s", p)
		}
	}
	probeAll()
	if g.chance(60) {
		g.add("%s size=2500", probes[0])
		g.add("%sudp sport=3007 size=2500 next=%s", balancer, entry) // this exchange begins with fragments
	}
	for range g.between(2, 4) {
		g.tempPod(episodeNS, g.anyNode(), "app=calls")
	}
	for _, key := range first {
		if g.chance(50) {
			g.add("pod-ready %s false", key)
		}
	}
	probeAll()
}

// hostPortContainers returns the YAML list of containers for a Pod that exposes the given host port for TCP and UDP.
func hostPortContainers(port int) string {
	return fmt.Sprintf("[{name: c, image: c, ports: [{containerPort: 8080, hostPort: %d}, "+
		"{containerPort: 8080, hostPort: %[1]d, protocol: UDP}]}]", port)
}

// familyOption returns a probe option that selects a random IP family in a dual-stack cluster, and "" in other
// clusters.
func (g *generator) familyOption() string {
	if g.opts.IP == "dual" {
		return pick(g, " family=v4", " family=v6")
	}
	return ""
}
