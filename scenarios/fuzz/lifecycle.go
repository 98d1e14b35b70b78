package fuzz

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
)

// lifecycleProfile names the fuzzing profile that stresses cluster lifecycle events, such as the replacement of a node.
// In this profile, every scenario that can have such events gets five. In other profiles, a scenario gets two events or
// none.
const lifecycleProfile = "lifecycle"

// addLifecycleEvents ends some scenarios with cluster lifecycle events: nodes join, leave and change, the API server is
// restored, a Namespace is deleted, or conntrack fills up. The objects of earlier rounds still exist. No later step uses
// them, so the generator does not track which of them survive.
func (g *generator) addLifecycleEvents() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(lifecycleStream)<<32))
	always := g.cfg.Profile == lifecycleProfile
	possible := g.brokenNode == "" && len(g.nodes) >= 2 && g.profileAllows(topicPower, topicAgents)
	if !possible || (!always && g.chance(55)) {
		return
	}
	if g.chance(50) {
		g.prependOption("tuneConntrack", "false")
	}
	l := &lifecycleEpisode{
		generator:    g,
		machines:     map[string]machine{},
		podByNode:    map[string]string{},
		machineCount: len(g.nodes),
	}
	l.setUp()
	events := []func(){
		l.join, l.replace, l.replace, l.readdress, l.changeMTU, l.restore, l.restore, l.terminateNamespace, l.shutDown,
		l.fillConntrack,
	}
	count := 2
	if always {
		count = 5
	}
	for range count {
		pick(g, events...)()
		l.probeAll()
	}
}

// lifecycleEpisode generates cluster lifecycle events, such as the replacement of a node (see addLifecycleEvents). It
// keeps one test Pod, the resident, on each node. All residents are endpoints of one Service, and are selected by one
// Egress.
type lifecycleEpisode struct {
	*generator
	machines       map[string]machine
	podByNode      map[string]string // the resident Pod of each node
	machineCount   int               // how many machines have ever joined
	readdressCount int               // how many addresses outside the address plan were assigned
	mtu            int               // of all uplinks; 0 for the default
}

// machine holds a node's addresses and Pod CIDRs, in the syntax of the "node-join" step.
type machine struct{ ip, podCIDR string }

func (l *lifecycleEpisode) setUp() {
	l.useNamespace(episodeNS)
	l.tempPool()
	l.tempEgress("")
	l.tempObject("Service", episodeNS+"/life", "", "spec: {type: NodePort, selector: {app: victim}, ports: ["+
		"{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, protocol: UDP, targetPort: 8080}]}")
	for i, n := range l.nodes {
		m := l.plannedMachine(i + 1)
		if ip := l.newIPByNode[n]; ip != "" {
			m.ip = ip
		}
		l.machines[n] = m
		l.addResident(n)
	}
	l.probeAll()
}

// inFamilies returns v4, v6, or both joined by a comma, depending on the cluster's IP families.
func (l *lifecycleEpisode) inFamilies(v4, v6 string) string {
	return map[string]string{"v4": v4, "v6": v6, "dual": v4 + "," + v6}[l.opts.IP]
}

// plannedMachine returns the default address and Pod CIDR of the k-th machine, counting from 1.
func (l *lifecycleEpisode) plannedMachine(k int) machine {
	return machine{
		ip:      l.inFamilies(fmt.Sprint("172.18.0.", 10+k), fmt.Sprint("fd00:18::", 10+k)),
		podCIDR: l.inFamilies(fmt.Sprintf("10.10.%d.0/%d", k, l.opts.PodCIDRSize), fmt.Sprintf("fd00:10:%d::/64", k)),
	}
}

func (l *lifecycleEpisode) addResident(n string) {
	l.podByNode[n] = l.newPodKey(episodeNS)
	l.add("pod %s node=%s app=victim", l.podByNode[n], n)
}

// probeAll waits for gossip to converge. It then sends two probes from the test Pod on each node, and one probe from
// the external host to a NodePort.
func (l *lifecycleEpisode) probeAll() {
	l.add("advance %s", gossipTime)
	l.settle()
	for _, n := range l.nodes {
		l.add("probe %s -> %s%s", l.podByNode[n], l.podByNode[l.anyNode()], l.familyOption())
		l.add("probe %s -> %s", l.podByNode[n], pick(l.generator, "ext", "svc/stage/life:tcp", "svc/stage/life:udp"))
	}
	l.add("probe ext -> nodeport/%s/%s/life:tcp", l.anyNode(), episodeNS)
}

// advanceBriefly may add a step that runs a few simulator events, or advances time by up to three seconds. The next
// step can then interrupt unfinished work.
func (l *lifecycleEpisode) advanceBriefly() {
	if step := pick(l.generator, "", "step 3", "step 30", "advance 20ms", "advance 3s"); step != "" {
		l.add("%s", step)
	}
}

// withLaggingNode calls addChange, which adds the steps of a cluster change. Sometimes withLaggingNode stops the agent
// or the watches of one random node during those steps, so that the node learns of the change late. It never chooses
// excludedNode.
func (l *lifecycleEpisode) withLaggingNode(excludedNode string, addChange func()) {
	other := pick(l.generator, remove(slices.Clone(l.nodes), excludedNode)...)
	steps := pick(l.generator, [2]string{}, [2]string{}, [2]string{"agent %s stop", "agent %s start"},
		[2]string{"watch %s hold node", "watch %s release"}, [2]string{"watch %s close", "watch %s release"})
	if steps[0] == "" {
		addChange()
		return
	}
	l.add(steps[0], other)
	addChange()
	l.advanceBriefly()
	l.add(steps[1], other)
}

func (l *lifecycleEpisode) join() {
	l.withLaggingNode("", func() { l.boot(fmt.Sprint("n", l.machineCount+1), machine{}) })
}

// boot adds steps in which a new node joins the cluster and gets a test Pod. An empty address or Pod CIDR in m is
// replaced by its default (see plannedMachine).
func (l *lifecycleEpisode) boot(name string, m machine) {
	l.machineCount++
	plan := l.plannedMachine(l.machineCount)
	m = machine{cmp.Or(m.ip, plan.ip), cmp.Or(m.podCIDR, plan.podCIDR)}
	l.add("node-join %s ip=%s podCIDR=%s%s", name, m.ip, m.podCIDR, pick(l.generator, "", " egress=yes"))
	if l.mtu != 0 {
		l.add("node-change %s mtu=%d", name, l.mtu)
	}
	l.nodes = append(l.nodes, name)
	l.machines[name] = m
	l.advanceBriefly()
	l.addResident(name)
}

// replace removes a node, with or without a drain, and boots a replacement. The replacement may reuse the old name,
// address or Pod CIDR, and may join while the old Node object still exists.
func (l *lifecycleEpisode) replace() {
	old := l.anyNode()
	l.withLaggingNode(old, func() {
		if l.chance(50) {
			l.add("node-drain %s", old)
			l.advanceBriefly()
		}
		name := pick(l.generator, old, fmt.Sprint("n", l.machineCount+1))
		replacement := machine{
			ip:      pick(l.generator, "", l.machines[old].ip),
			podCIDR: pick(l.generator, "", l.machines[old].podCIDR),
		}
		if l.chance(40) && (name == old) == (replacement.podCIDR != "") { // a Node that exists keeps its Pod CIDR
			l.add("node-remove %s delete-after=%s", old, pick(l.generator, "5s", "60s"))
		} else {
			l.add("node-remove %s", old)
		}
		l.nodes = remove(l.nodes, old)
		l.advanceBriefly()
		l.boot(name, replacement)
	})
}

func (l *lifecycleEpisode) readdress() {
	n := l.anyNode()
	l.readdressCount++
	l.machines[n] = machine{
		ip:      l.inFamilies(fmt.Sprint("172.18.7.", l.readdressCount), fmt.Sprint("fd00:18::7:", l.readdressCount)),
		podCIDR: l.machines[n].podCIDR,
	}
	l.withLaggingNode("", func() { l.add("node-change %s ip=%s", n, l.machines[n].ip) })
}

// changeMTU changes the MTU of all uplinks, one after the other. It then sends UDP packets of nearly that size between
// Pods, with the don't-fragment flag.
func (l *lifecycleEpisode) changeMTU() {
	const overhead = 200 // more than any tunnel with encryption needs
	l.mtu = pick(l.generator, 1450, 2000, 9000)
	for _, n := range l.nodes {
		l.add("node-change %s mtu=%d", n, l.mtu)
		l.advanceBriefly()
	}
	l.add("advance %s", gossipTime)
	l.settle()
	for _, n := range l.nodes {
		l.add("probe %s -> %s:8080/udp size=%d df", l.podByNode[n], l.podByNode[l.anyNode()], l.mtu-overhead)
	}
}

// restore backs up the API server, changes a few objects, and restores the backup. Afterwards it may cordon a node and
// create a Pod, so that some of the changes that the restore undid happen a second time.
func (l *lifecycleEpisode) restore() {
	l.add("api-backup")
	n := l.anyNode()
	residents := maps.Clone(l.podByNode)
	changes := []func(){
		func() { l.add(`patch node %s {"spec":{"unschedulable":true}}`, n) },
		func() { l.add(`patch service %s/life {"spec":{"externalTrafficPolicy":"Local"}}`, episodeNS) },
		func() { l.add("delete egress stage") },
		func() { l.add(`patch namespace %s {"metadata":{"labels":{"team":"x"}}}`, episodeNS) },
		func() { l.addResident(n) },
		func() { l.add("pod-delete %s", residents[n]) },
	}
	l.rng.Shuffle(len(changes), func(i, j int) { changes[i], changes[j] = changes[j], changes[i] })
	for _, change := range changes[:l.between(1, 4)] {
		change()
		l.advanceBriefly()
	}
	l.withLaggingNode("", func() { l.add("api-restore") })
	l.podByNode = residents
	l.advanceBriefly()
	if l.chance(50) {
		l.add(`patch node %s {"spec":{"unschedulable":true}}`, n)
		l.addResident(n)
	}
}

// terminateNamespace deletes a Namespace whose Pods stop slowly.
func (l *lifecycleEpisode) terminateNamespace() {
	const name = "closing"
	l.add("namespace %s team=x", name)
	cleanupSteps := l.cleanupSteps
	l.tempObject("Service", name+"/slow", "", "spec: {selector: {app: victim}, ports: [{port: 80, targetPort: 8080}]}")
	l.tempObject("Deployment", name+"/slow", "", fmt.Sprintf(`spec:
  replicas: 2
  selector: {matchLabels: {app: victim}}
  template:
    metadata: {labels: {app: victim}, annotations: {towtank/stop-after: %s}}
    spec: {containers: [{name: main, image: main, ports: [{containerPort: 8080}]}]}`, pick(l.generator, "5s", "20s")))
	l.cleanupSteps = cleanupSteps // The objects are deleted with their Namespace.
	l.settle()
	l.withLaggingNode("", func() { l.add("namespace-terminate %s", name) })
}

func (l *lifecycleEpisode) shutDown() {
	n := l.anyNode()
	l.add("node-shutdown %s", n)
	l.add("advance %s", pick(l.generator, "1s", "20s", gossipTime))
	l.add("node-up %s", n)
	l.addResident(n)
}

// fillConntrack adds many conntrack entries on a node, which may fill its table. It then starts a Pod there, sometimes
// after restarting the agent.
func (l *lifecycleEpisode) fillConntrack() {
	n := l.anyNode()
	l.add("conntrack-fill %s %d", n, pick(l.generator, 300_000, 600_000))
	if l.chance(50) {
		l.add("agent %s restart", n)
	}
	l.addResident(n)
	l.probeAll()
	l.add("conntrack-fill %s 0", n)
}
