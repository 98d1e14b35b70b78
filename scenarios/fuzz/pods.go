package fuzz

import (
	"fmt"
	"slices"
	"strings"
)

// clusterState records what the scenario has created so far, so that later steps can refer to it.
type clusterState struct {
	nodes, externals, namespaces []string
	dmz                          bool
	pods                         map[string]*pod // by NS/NAME
	podOrder                     []string
	services                     []*service
	egresses                     []*egress
	pools                        []string
	policies                     []string          // KIND NS/NAME, or KIND NAME
	usesClusterPolicies          bool              // policies may include ClusterNetworkPolicies
	usesIPPool                   bool              // Pods in the namespace shop get addresses from an IPPool
	usesNetworks                 bool              // CNI calls may use custom networks
	usesAntrea                   bool              // nodes may be taken over from Antrea's agent
	hasDomains                   bool              // some rules have domain names
	domainAddresses              int               // the lowered value of the threshold domainAddresses, or 0
	dirty                        bool              // nodes have state that other software left behind
	nodeByStaticIP               map[string]string // the node to which an operator added each address
	newIPByNode                  map[string]string // the address of each node that booted with a new one
	brokenNode                   string            // a node whose fault never ends
	cleanupSteps                 []string          // the steps that endEpisode adds, in reverse order
	fewStandIns                  bool              // the threshold standIns is lowered
	intruderHasPod               bool
	keepsAntrea                  bool // see antreaKeepsProtection
	conns, streams               []string
	counter                      int
	workloads                    []string // KIND NS/NAME of Deployments and StatefulSets
	// containers from cni steps: "ID NS/NAME node=NODE", and any further options
	containers    []string
	hostPortNodes []string // nodes that have had a Pod with a host port
	secondaries   []secondaryInterface
	// secondaryConfs maps a secondary interface to its last conf option. See addSecondary.
	secondaryConfs               map[string]string
	hasCanaries, canariesUnready bool
	canaryStreams                []string
	harmlessFaultsOnly           bool // no fault in this scenario may cause packet loss for untouched Pods
}

type pod struct {
	node, app   string
	stopped     bool
	terminating bool
	hostNetwork bool
}

var apps = []string{"web", "api", "db"}

// maxPods limits how many Pods the random actions keep at once. It is small, so that steps often affect the same Pods.
const maxPods = 9

var podActions = []action{
	{topicPods, 4, objectStream, func(g *generator) bool { return len(g.podOrder) < maxPods }, (*generator).podCreate},
	{topicPods, 3, objectStream, (*generator).hasPod, (*generator).podDelete},
	{topicPods, 2, objectStream, (*generator).hasPod, (*generator).podReplace},
	{topicPods, 1.5, objectStream, (*generator).hasPod, (*generator).podStopStart},
	{topicPods, 2, objectStream, (*generator).hasPod,
		func(g *generator) { g.add("pod-ready %s %t", g.anyPod(), g.chance(60)) }},
	{topicPods, 1, objectStream, (*generator).hasPod, (*generator).podTerminate},
	{topicPods, 2, objectStream, (*generator).hasPod, func(g *generator) {
		g.add(`patch pod %s {"metadata":{"labels":{"app":"%s"}}}`, g.anyPod(), pick(g, apps...))
	}},
	{topicPods, 0.7, objectStream, (*generator).hasPod, func(g *generator) {
		g.add(`patch pod %s {"status":{"phase":"%s"}}`, g.anyPod(), pick(g, "Succeeded", "Failed", "Running"))
	}},
	{topicPods, 1, objectStream, nil, (*generator).workload},
	{topicCNI, 0.7, objectStream, nil, (*generator).cniCall},
	{topicCNI, 0.3, objectStream, nil, func(g *generator) { g.add("cni status node=%s", g.anyNode()) }},
	{topicCNI, 0.7, objectStream, func(g *generator) bool { return g.usesNetworks }, (*generator).secondaryAdd},
}

func (g *generator) hasPod() bool { return len(g.podOrder) > 0 }

// anyNode returns a random node other than the permanently broken one.
func (g *generator) anyNode() string { return pick(g, remove(slices.Clone(g.nodes), g.brokenNode)...) }

func (g *generator) anyPod() string { return pick(g, g.podOrder...) }

// podCreate creates a random Pod. It picks the name from a small set, so that the names of deleted Pods are reused.
func (g *generator) podCreate() {
	var key string
	for key == "" || g.pods[key] != nil {
		key = fmt.Sprintf("%s/p%d", pick(g, "default", "default", "shop"), g.rng.IntN(2*maxPods))
	}
	g.podNew(key)
}

// podNew creates a Pod with the given NAMESPACE/NAME and random properties.
func (g *generator) podNew(key string) {
	p := &pod{node: g.anyNode(), app: pick(g, apps...), hostNetwork: g.chance(6)}
	text := fmt.Sprintf("pod %s node=%s", key, p.node)
	if g.chance(85) {
		text += " app=" + p.app
	}
	if g.chance(30) {
		text += " serve=8080/tcp,8080/udp,8080/sctp"
	}
	switch {
	case p.hostNetwork:
		text += " hostNetwork=true"
	case g.chance(8):
		text += " ready=false"
	}
	if g.pods == nil {
		g.pods = map[string]*pod{}
	}
	g.pods[key] = p
	if !slices.Contains(g.podOrder, key) {
		g.podOrder = append(g.podOrder, key)
	}
	if !p.hostNetwork && g.cfg.Profile != realProfile && g.chance(10) {
		namespace, name, _ := strings.Cut(key, "/")
		g.apply("pod", fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: %s, namespace: %s, labels: {app: "+
			"%s}}\n"+
			"spec: {nodeName: %s, containers: %s}\n", name, namespace, p.app, p.node, hostPortContainers(4317)))
		g.add("advance 1ms") // later steps can refer to the Pod only after its kubelet has seen it
		g.hostPortNodes = append(remove(g.hostPortNodes, p.node), p.node)
		return
	}
	if g.usesPolicies() && !p.hostNetwork && g.chance(50) {
		g.namedPod(key, p)
		return
	}
	g.add("%s", text)
}

func (g *generator) podDelete() {
	key := g.anyPod()
	g.add("pod-delete %s", key)
	g.forgetPod(key)
}

func (g *generator) forgetPod(key string) {
	delete(g.pods, key)
	g.podOrder = remove(g.podOrder, key)
}

// podReplace deletes a Pod and creates another with the same name, at once or a few events later.
func (g *generator) podReplace() {
	key := g.anyPod()
	g.add("pod-delete %s", key)
	g.forgetPod(key)
	if g.chance(50) {
		g.add("step %d", g.between(1, 20))
	}
	g.podNew(key)
}

func (g *generator) podStopStart() {
	key := g.anyPod()
	p := g.pods[key]
	if p.stopped {
		g.add("pod-start %s", key)
	} else {
		g.add("pod-stop %s", key)
	}
	p.stopped = !p.stopped
}

// podTerminate marks a random Pod as terminating, or deletes it if it is already terminating.
func (g *generator) podTerminate() {
	key := g.anyPod()
	if g.pods[key].terminating {
		g.add("pod-delete %s", key)
		g.forgetPod(key)
		return
	}
	g.pods[key].terminating = true
	g.add("pod-terminate %s serving=%t", key, g.chance(60))
}

// cniCall adds a direct CNI ADD, CHECK or DEL, as a container runtime would call it, without a kubelet.
func (g *generator) cniCall() {
	if len(g.containers) > 0 && g.chance(60) {
		c := pick(g, g.containers...)
		if g.chance(40) {
			g.add("cni check %s", c)
			return
		}
		g.add("cni del %s", c)
		g.containers = remove(g.containers, c)
		return
	}
	secondaryPercent := 20
	if g.usesNetworks {
		secondaryPercent = 50
	}
	if len(g.containers) > 0 && g.chance(secondaryPercent) && !g.usesAntrea {
		w := strings.Fields(pick(g, g.containers...))
		secondary := strings.Join(w[:3], " ") + " ifname=net1"
		if !slices.ContainsFunc(g.containers, func(c string) bool { return strings.HasPrefix(c, secondary) }) {
			g.addSecondary(secondary, g.networkOption(strings.TrimPrefix(w[2], "node="), "net1"))
			return
		}
	}
	g.counter++
	c := fmt.Sprintf("c%d default/cni%d node=%s", g.counter, g.counter, g.anyNode())
	if len(g.containers) > 0 && g.chance(30) && !g.usesAntrea {
		// Add a second sandbox to a Pod that already has one.
		w := strings.Fields(pick(g, g.containers...))
		c = fmt.Sprintf("c%d %s %s", g.counter, w[1], w[2])
	}
	_, node, _ := strings.Cut(c, " node=")
	c += g.networkOption(node, "eth0")
	g.containers = append(g.containers, c)
	g.add("cni add %s", c)
	if g.usesNetworks {
		g.add(`patch pod %s {"metadata":{"labels":{"app":"%s"}}}`, strings.Fields(c)[1], pick(g, apps...))
	}
}

// workload creates, scales or deletes a Deployment or StatefulSet.
func (g *generator) workload() {
	if len(g.workloads) > 0 && g.chance(70) {
		w := pick(g, g.workloads...)
		kind, name, _ := strings.Cut(w, " ")
		if g.chance(25) {
			g.add("delete %s %s", strings.ToLower(kind), name)
			g.workloads = remove(g.workloads, w)
			return
		}
		g.add(`patch %s %s {"spec":{"replicas":%d}}`, strings.ToLower(kind), name, g.between(0, 3))
		return
	}
	kind := pick(g, "Deployment", "StatefulSet")
	g.counter++
	name := fmt.Sprintf("w%d", g.counter)
	app := pick(g, apps...)
	namespace := "default"
	if g.usesIPPool && g.chance(60) {
		namespace = "shop"
	}
	g.workloads = append(g.workloads, kind+" "+namespace+"/"+name)
	g.apply(name,
		fmt.Sprintf("apiVersion: apps/v1\nkind: %s\nmetadata: {name: %s, namespace: %s}\nspec:\n  replicas: %d\n"+
			"  selector: {matchLabels: {app: %s, of: %s}}\n"+
			"  template:\n    metadata: {labels: {app: %s, of: %s}}\n"+
			"    spec: {containers: [{name: c, image: c}]}\n",
			kind, name, namespace, g.between(1, 2), app, name, app, name))
}
