package fuzz

import (
	"fmt"
	"slices"
	"strings"
)

// An episode is a sequence of steps that single random steps would hardly ever form. It runs after the faults of a
// round have ended, beside whatever objects the round has left, and deletes what it has created. Its probes have no
// expectations, because those objects may change the result: scenarios/check judges them.
type episode struct {
	weight int
	can    func(*generator) bool // nil: always
	do     func(*generator)
}

var episodes = []episode{
	{3, nil, (*generator).endpointsComeAndGo},
	{6, func(g *generator) bool { return g.opts.LoadBalancerMode == "dsr" }, (*generator).endpointsComeAndGo},
	{2, nil, (*generator).hostPort},
	{3, (*generator).policed, (*generator).hostPort},
	{2, nil, (*generator).stealAddresses},
	{4, func(g *generator) bool { return g.fewStandIns && g.opts.IPv4() }, (*generator).floodAddresses},
	{2, (*generator).policed, (*generator).hostilePolicies},
	{2, (*generator).policed, (*generator).podGoesBack},
	{2, func(g *generator) bool { return g.clusterPolicies }, (*generator).namespaceGoesBack},
	{3, (*generator).policed, (*generator).containerOutlivesPod},
	{2, func(g *generator) bool { return g.clusterPolicies }, (*generator).denyNodes},
	{1, nil, (*generator).shareAddress},
	{1, nil, (*generator).podsLive},
	{1, (*generator).mayFailWrites, (*generator).allNodesRefuse},
	{1, func(g *generator) bool { return g.mayFailWrites() && g.weights[topicAgents] > 0 },
		(*generator).deleteBehindAgent},
}

func (g *generator) mayFailWrites() bool { return g.weights[topicEffects] > 0 && g.lost == "" }

// stage is the namespace of an episode's ordinary objects. No other step touches it.
const stage = "stage"

// episode adds one after most rounds.
func (g *generator) episode() {
	g.begin(episodeStream)
	if g.cfg.Profile == realProfile || g.chance(30) {
		return
	}
	var possible []episode
	for _, e := range episodes {
		if e.can == nil || e.can(g) {
			possible = append(possible, slices.Repeat([]episode{e}, e.weight)...)
		}
	}
	g.useNamespace(stage)
	pick(g, possible...).do(g)
	g.endEpisode()
}

// endEpisode deletes what an episode has created.
func (g *generator) endEpisode() {
	for _, step := range slices.Backward(g.undo) {
		g.add("%s", step)
	}
	if len(g.undo) > 0 {
		g.add("settle") // a CNI DEL of the scenario is not retried if a fault hits it
	}
	g.undo = nil
}

// useNamespace creates a namespace, unless it exists.
func (g *generator) useNamespace(name string) {
	if !slices.Contains(g.namespaces, name) {
		g.namespaces = append(g.namespaces, name)
		g.add("namespace %s", name)
	}
}

// atEnd has a step added at the end of the episode.
func (g *generator) atEnd(format string, args ...any) {
	g.undo = append(g.undo, fmt.Sprintf(format, args...))
}

// podKey returns a name that no Pod has had.
func (g *generator) podKey(namespace string) string {
	g.counter++
	return fmt.Sprintf("%s/x%d", namespace, g.counter)
}

// stagePod creates a Pod until the end of the episode, and returns its name.
func (g *generator) stagePod(namespace, node, options string) string {
	key := g.podKey(namespace)
	g.add("pod %s node=%s %s", key, node, options)
	g.atEnd("pod-delete %s", key)
	return key
}

// stageObject creates an object until the end of the episode. The key is NS/NAME or NAME, metadata are further fields
// of the metadata, and rest is what follows them.
func (g *generator) stageObject(kind, key, metadata, rest string) {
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
		versions[kind], kind, fields(", ", names, metadata), rest))
	g.atEnd("delete %s %s", strings.ToLower(kind), key)
}

// inFamily returns the address of the cluster's first family.
func (g *generator) inFamily(v4, v6 string) string {
	if g.opts.IPv4() {
		return v4
	}
	return v6
}

// endpointsComeAndGo has clients keep their UDP exchanges, or come back under session affinity, while endpoints leave
// one node and appear on another. Some exchanges have a fragmented datagram in between.
func (g *generator) endpointsComeAndGo() {
	home := g.node()
	entry := g.node()
	var first []string
	for range g.between(3, 5) {
		first = append(first, g.stagePod(stage, home, "app=calls"))
	}
	client := g.stagePod(stage, entry, "")
	g.stageObject("Service", stage+"/calls", "", fmt.Sprintf(`spec:
  type: LoadBalancer
  sessionAffinity: %s
  selector: {app: calls}
  ports: [{name: udp, port: 5060, protocol: UDP, targetPort: 8080}, {name: tcp, port: 80, targetPort: 8080}]
status: {loadBalancer: {ingress: [{ip: %q}]}}`, pick(g, "None", "ClientIP"), g.inFamily("192.0.2.40", "2001:db8::40")))
	const balancer = "probe ext -> lb/" + stage + "/calls:"
	probes := []string{
		balancer + "udp sport=3005 next=" + entry, balancer + "udp sport=3006 next=" + entry,
		balancer + "tcp next=" + entry, fmt.Sprintf("probe %s -> svc/%s/calls:udp sport=3005", client, stage),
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
		g.stagePod(stage, g.node(), "app=calls")
	}
	for _, key := range first {
		if g.chance(50) {
			g.add("pod-ready %s false", key)
		}
	}
	probeAll()
}

// hostPort has clients on the same node and elsewhere dial a Pod's host port.
func (g *generator) hostPort() {
	n := g.node()
	key := g.podKey(stage)
	g.stageObject("Pod", key, "labels: {app: agent}", "spec: {nodeName: "+n+", containers: "+hostPorts(4318)+"}")
	clients := []string{g.stagePod(stage, n, "app=web"), g.stagePod(stage, g.node(), ""), key, "ext", "node/" + n}
	if g.policed() {
		g.stageObject("NetworkPolicy", stage+"/agent", "", "spec: {podSelector: {matchLabels: {app: agent}}, ingress: "+
			pick(g, "[]", "[{from: [{namespaceSelector: {}}]}]",
				"[{from: [{podSelector: {matchLabels: {app: web}}}]}]")+"}")
	}
	g.add("settle")
	for _, from := range clients {
		// All clients begin with the same port, and conntrack may still lead that to an earlier Pod with the host port.
		g.add("probe %s -> node/%s:4318/%s sport=%d%s", from, n, pick(g, "tcp", "udp"), 20000+len(g.lines), g.family())
	}
}

// hostPorts returns the containers of a Pod that has a host port for TCP and UDP.
func hostPorts(port int) string {
	return fmt.Sprintf("[{name: c, image: c, ports: [{containerPort: 8080, hostPort: %d}, "+
		"{containerPort: 8080, hostPort: %[1]d, protocol: UDP}]}]", port)
}

// family returns the option of a probe that picks one of the cluster's families.
func (g *generator) family() string {
	if g.opts.IP == "dual" {
		return pick(g, " family=v4", " family=v6")
	}
	return ""
}

// denyNodes has a Pod dial nodes at all their addresses while a ClusterNetworkPolicy denies some of them.
func (g *generator) denyNodes() {
	client := g.stagePod(stage, g.node(), "")
	g.stageObject("ClusterNetworkPolicy", "no-nodes", "", fmt.Sprintf(`spec:
  tier: Admin
  priority: 0
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: %s}}}
  egress: [{action: Deny, to: [{nodes: %s}]}]`, stage, pick(g, "{}", `{matchLabels: {egress: "yes"}}`)))
	g.add("settle")
	for _, n := range g.nodes {
		g.add("probe %s -> %s/%s%s", client, pick(g, "gateway", "gateway", "node"), n, g.family())
	}
}
