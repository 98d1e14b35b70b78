// Package fuzz generates random scenarios from seeds, runs them, and shrinks those that fail to a few lines. Start
// reading at Generate, Do and Shrink.
//
//	config.go, profile.go      which steps are generated, and how often
//	generate.go                from a seed to a scenario: setup and rounds
//	objects.go, pods.go, policies.go, networks.go, faults.go, traffic.go
//	                           the steps of one topic each
//	fields.go, fieldprobes.go  changes of each field that the agent reads, from the table in scenarios/fuzz/fields
//	episodes.go, races.go, hostile.go, contention.go, deployment.go, permanentfault.go
//	                           sequences of steps that target one kind of bug
//	encryption.go, rollout.go  WireGuard between the nodes, and its rollout
//	domains.go, resolvers.go   policy rules with domain names, and faults during DNS lookups
//	hostsetup.go, firewall.go  firewalls, sysctls and devices that are common on nodes
//	moves.go, failovers.go, ownership.go
//	                           Egress IPs that move between nodes, or must not move
//	edits.go                   edits of Egresses and pools that must not take an address away
//	lastingfaults.go           addresses and Pods that must work while one node has a fault
//	hangingwatch.go            changes while an agent is down, which it must apply although another watch hangs
//	chains.go, dsr.go          Services whose endpoint is external or another Service; direct server return
//	standing.go                connections that stay open, and flows that could keep a wrong conntrack entry
//	quantities.go, runtime.go  the timeout of session affinity; CNI DELs that are late, repeated or lost
//	lifecycle.go               nodes that join, leave and change, and a restore of the API server
//	underlay.go                a separate interface for traffic between nodes, and routable Pods
//	cards.go                   a second card on a second network
//	choices.go, tuning.go      other values for the settings
//	thresholds.go, sweep.go    lowering the agent's thresholds, and killing the agent at each write
//	run.go, finding.go         running a scenario, and the failures that a run finds
//	shrink.go, simplify.go     finding the smallest scenario that fails in the same way
//	campaign.go, result.go     running many seeds, and summarizing the results
//	coverage.go                the decisions, object shapes and faults that runs have covered
package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"towtank/agent/config"
	"towtank/datapath/modes"
	"towtank/scenarios/lang"
)

// randomStream identifies an independent sequence of random numbers. If a change to the generator consumes more numbers
// from one stream, the other streams are not affected.
type randomStream uint64

const (
	setupStream  randomStream = iota + 1
	planStream                // which step comes next, and the schedule
	objectStream              // objects and Pods
	faultStream
	trafficStream
	poolStream          // addresses of Pods from an IPPool
	networkStream       // network configurations
	antreaStream        // takeovers of nodes from Antrea's agent
	manyEgressIPsStream // hundreds of Egress IPs
	policyStream        // whether there are policies, and the first ones
	thresholdStream
	episodeStream
	permanentFaultStream // a fault that never ends
	observeStream        // whether the nodes record allowed connections
	domainStream
	moveStream // where Egress IPs move, and which destinations an Egress has
	hostSetupStream
	failoverStream
	chainStream
	ownershipStream
	lifecycleStream
	firewallStream
	dsrStream
	editStream
	lastingFaultStream
	standingStream
	flowIncidentStream
	formerHolderStream
	translatedPortStream
)

// generator builds one scenario.
type generator struct {
	cfg     Config
	seed    uint64
	opts    lang.Options
	lines   []lang.Line
	files   []lang.Manifest
	weights map[topic]float64
	rng     *rand.Rand // the random source of the current step; see reseed
	// fewClusterIPs is set if the Service CIDRs are so small that every address may be taken.
	fewClusterIPs bool
	// setsInternalIPs is set if a step writes the InternalIPs that nodes have without the option transportInterface.
	setsInternalIPs bool
	// usesSeveralPools is set if an Egress of the random rounds has had two pools, which may select no common node.
	usesSeveralPools bool
	// roundsEnd is the number of lines after which no further round begins.
	roundsEnd int
	// hasFieldChanges is set if the scenario changes fields from the table in package fields. addOptional then omits
	// half of the optional sequences. optionalCount counts its calls, so that each call has its own random choice.
	hasFieldChanges bool
	optionalCount   uint64
	clusterState
	faultState
	err error
}

// Generate returns the scenario of a seed. The same seed and configuration give the same scenario.
func Generate(seed uint64, cfg Config) (*lang.File, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	g := &generator{cfg: cfg, seed: seed, roundsEnd: cfg.Steps, weights: map[topic]float64{}}
	g.reset()
	g.reseed(setupStream)
	g.chooseTopicWeights()
	g.setup()
	g.addFieldChanges()
	for len(g.lines) < g.roundsEnd {
		g.safetyPhase()
		g.heal()
		g.addPermanentFault()
		g.livenessPhase()
		g.addEpisode()
	}
	g.addOptional(g.addDomainSteps)
	g.addObservation()
	g.addOptional(g.addEgressMoves)
	g.addOtherChoices()
	// The datapath option is inserted this late because reseed depends on the number of lines, and a seed must have the
	// same steps on both datapaths.
	datapath := lang.Userspace
	if cfg.Datapath == lang.Kernel || (cfg.Datapath == "" && seed%2 == 0) {
		datapath = lang.Kernel
		g.addEncryption()
	}
	option := lang.Option{Settings: []lang.Setting{{Key: "datapath", Value: datapath}}}
	g.lines = slices.Insert(g.lines, 0, lang.Line{Only: []string{"sim"}, Step: option})
	g.addOptional(g.addCommonHostSetups)
	g.addResolverIncidents()
	g.addServiceChains()
	g.addOptional(g.addFailovers)
	g.addOptional(g.addOwnershipIncidents)
	g.addEdits()
	g.addDSRConnections()
	g.addHostFirewall()
	g.addNodePortIncidents()
	g.addLastingFaults()
	g.addQuantities()
	g.addRuntimeFaults()
	g.addOptional(g.addFlowIncidents)
	g.addPeerWatches()
	g.addOptional(g.addFormerHolder)
	g.addTranslatedPort()
	g.addGossipIncidents()
	g.addLifecycleEvents()
	g.addHangingWatch()
	g.addStandingFlows()
	g.addUnderlayOptions()
	g.addTuning()
	g.addSecondCards()
	g.addMovedRoute()
	g.addKubeProxyRemoval()
	if g.err != nil {
		return nil, fmt.Errorf("seed %d: %w", seed, g.err)
	}
	if cfg.Kill != "" {
		var err error
		if g.lines, err = withKill(g.lines, cfg.Kill); err != nil {
			return nil, err
		}
	}
	f := &lang.File{Name: fmt.Sprintf("seed-%d", seed), Lines: g.lines, Files: g.files}
	for i := range f.Lines {
		f.Lines[i].Number = i + 1
	}
	return f, nil
}

// reseed replaces g.rng with a source derived from the seed, the given stream and the number of lines generated so far.
// A step that consumes more or fewer random numbers therefore does not change later steps. For setupStream, reseed uses
// only the lower 32 bits of the seed, so that related seeds (see Variation) share their basic setup.
func (g *generator) reseed(s randomStream) {
	seed := g.seed
	if s == setupStream {
		seed %= 1 << variationShift
	}
	g.rng = rand.New(rand.NewPCG(seed, uint64(s)<<32+uint64(len(g.lines))))
}

// variationShift is the bit position at which Variation stores its number in a seed. Seeds that differ only in the
// upper 32 bits get the same basic cluster options, but different random steps.
const variationShift = 32

// Variation returns a related seed: the given seed with its upper 32 bits replaced by n. All variations of a seed get
// the same basic cluster options, such as the IP families, and a similar mix of actions. Their objects, policies and
// random steps differ. For a seed below 2^32, variation 0 is the seed itself.
func Variation(seed uint64, n uint32) uint64 {
	return seed%(1<<variationShift) | uint64(n)<<variationShift
}

// add formats a step, parses it and appends it to the scenario. The first parse error is kept in g.err.
func (g *generator) add(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	step, err := lang.ParseStep(text)
	if err != nil && g.err == nil {
		g.err = fmt.Errorf("the step %q was drawn: %w", text, err)
	}
	if g.cfg.Profile == realProfile {
		step = forRealNodes(step)
	}
	g.lines = append(g.lines, lang.Line{Step: step})
}

// forRealNodes adapts a step for real nodes, where waiting takes real time and events cannot be run one at a time. It
// replaces a "step" command with an "advance" of 200 ms, and limits every "advance" to 200 ms.
func forRealNodes(s lang.Step) lang.Step {
	const moment = 200 * time.Millisecond
	switch s := s.(type) {
	case lang.StepEvents:
		return lang.Advance{Duration: moment}
	case lang.Advance:
		return lang.Advance{Duration: min(s.Duration, moment)}
	}
	return s
}

// apply adds the given YAML to the scenario as a manifest file, and appends a step that applies the file. The file is
// called NAME-N.yaml, where N is a unique number.
func (g *generator) apply(name, yaml string) {
	file := fmt.Sprintf("%s-%d.yaml", name, len(g.files)+1)
	g.files = append(g.files, lang.Manifest{Name: file, Data: []byte(yaml)})
	g.add("apply %s", file)
}

// chance returns true with a probability of p percent.
func (g *generator) chance(p int) bool { return g.rng.IntN(100) < p }

// between returns a random number from a to b, inclusive.
func (g *generator) between(a, b int) int { return a + g.rng.IntN(b-a+1) }

// pick returns a random element of list. Repeat an element to make it more likely.
func pick[T any](g *generator, list ...T) T { return list[g.rng.IntN(len(list))] }

// The bounds on the length of one run of random steps and faults (see safetyPhase), in steps.
const (
	minPhaseSteps = 15
	maxPhaseSteps = 60
)

// safetyPhase appends a run of random steps, mixed with faults. While the faults last, only safety is checked: the
// invariants that must hold at every moment.
func (g *generator) safetyPhase() {
	g.reseed(planStream)
	n := min(g.between(minPhaseSteps, maxPhaseSteps), max(g.roundsEnd-len(g.lines), 1))
	g.startCanaries()
	g.addAntreaTakeover()
	g.cniGC()
	for end := len(g.lines) + n; len(g.lines) < end; {
		g.reseed(planStream)
		a := g.chooseAction()
		before := len(g.lines)
		g.reseed(a.stream)
		a.run(g)
		if len(g.lines) == before {
			g.add("step 1") // the action added no step
		}
	}
}

// chooseAction picks one of the currently possible actions at random. An action's probability is proportional to its
// own weight times the weight of its category (topic).
func (g *generator) chooseAction() *action {
	var total float64
	weight := func(a *action) float64 {
		if a.possible != nil && !a.possible(g) {
			return 0
		}
		return a.weight * g.weights[a.topic]
	}
	for i := range actions {
		total += weight(&actions[i])
	}
	x := g.rng.Float64() * total
	for i := range actions {
		if w := weight(&actions[i]); w > 0 {
			x -= w
			if x < 0 {
				return &actions[i]
			}
		}
	}
	return &actions[0]
}

// gossipTime is the longest that gossip takes to detect any membership change, with the default options.
const gossipTime = "90s"

// livenessPhase appends the steps that check recovery after the faults have ended. It lets the cluster settle and then
// sends probes, which must now all behave correctly.
func (g *generator) livenessPhase() {
	g.setCanariesReady(true)
	g.add("advance %s", gossipTime)
	if g.brokenNode == "" {
		g.lines[len(g.lines)-1].Number = healedMarker
	}
	g.settle()
	g.stopCanaries()
	for range 4 {
		g.reseed(trafficStream)
		g.probe()
	}
	g.secondaryProbes()
	g.checkNewPodStarts()
}

// settle adds a settle step. If the scenario injects write faults, the step gets a timeout that covers the backoff of
// objects that failed several times.
func (g *generator) settle() {
	if g.weights[topicEffects] > 0 {
		g.add("settle within=15m") // see maxFailures
		clear(g.failuresByNode)
		return
	}
	g.add("settle")
}

// setup adds the cluster and its first objects.
func (g *generator) setup() {
	g.chooseOptions()
	g.chooseNetworks()
	g.chooseAntrea()
	g.choosePolicies()
	g.chooseThresholds()
	for i := range g.cfg.Nodes {
		g.nodes = append(g.nodes, fmt.Sprintf("n%d", i+1))
	}
	g.add("nodes %s", strings.Join(g.nodes, " "))
	g.externals = []string{"ext"}
	g.add("external ext")
	if g.chance(20) && g.opts.IPv4() && g.cfg.Profile != realProfile && !g.usesAntrea {
		g.dmz = true
		g.add("network dmz cidr=172.20.0.0/16 vlan=20")
		g.add("external vext net=dmz")
	}
	for i, n := range g.nodes {
		if i == 0 || g.chance(70) {
			g.add("label node/%s egress=yes", n)
		}
		if g.chance(50) {
			g.add("label node/%s topology.kubernetes.io/zone=%s", n, pick(g, "a", "b"))
		}
	}
	g.addManyEgressIPs()
	g.addShopNamespace()
	g.namespaces = []string{"default", "shop"}
	g.addOpeningSequence()
	g.addCanaries()
	for range g.between(2, 4) {
		g.reseed(objectStream)
		g.podCreate()
	}
	for range 4 {
		if g.usesNetworks {
			g.reseed(objectStream)
			g.cniCall()
			g.secondaryAdd()
		}
	}
	for range g.between(1, 3) {
		g.reseed(objectStream)
		g.serviceApply()
	}
	if g.weights[topicEgress] > 0 {
		for range g.between(1, 2) {
			g.reseed(objectStream)
			g.egressApply()
		}
	}
	g.firstPolicies()
	g.add("settle")
}

// addShopNamespace adds the namespace "shop". In some scenarios its Pods get their addresses from IPPools, which may
// have fewer addresses than there are Pods.
func (g *generator) addShopNamespace() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(poolStream)
	g.usesIPPool = g.chance(12) && !g.usesAntrea
	if !g.usesIPPool {
		g.add("namespace shop team=x")
		return
	}
	var ranges []string
	last := g.between(3, 12)
	if g.opts.IPv4() {
		ranges = append(ranges, fmt.Sprintf("{start: 10.50.0.1, end: 10.50.0.%d}", last))
	}
	if g.opts.IP != "v4" {
		ranges = append(ranges, fmt.Sprintf(`{start: "fd00:50::1", end: "fd00:50::%x"}`, last))
	}
	g.apply("ips", fmt.Sprintf(
		"apiVersion: crd.antrea.io/v1beta1\nkind: IPPool\nmetadata: {name: ips}\nspec: {ipRanges: [%s]}\n",
		strings.Join(ranges, ", ")))
	pools := "ips"
	if g.chance(40) {
		pools += ",more"
		g.apply("more", "apiVersion: crd.antrea.io/v1beta1\nkind: IPPool\nmetadata: {name: more}\n"+
			"spec: {ipRanges: ["+strings.NewReplacer("10.50.0", "10.50.1", "50::", "50:1::").Replace(
			strings.Join(ranges, ", "))+"]}\n")
	}
	g.apply("shop", "apiVersion: v1\nkind: Namespace\n"+
		"metadata: {name: shop, labels: {team: x}, annotations: {ipam.antrea.io/ippools: \""+pools+"\"}}\n")
}

// chooseOptions picks random options for the cluster, and adds an "option" step for each option that it changes. Most
// options stay at their defaults.
func (g *generator) chooseOptions() {
	g.opts = lang.DefaultOptions()
	set := func(key, value string) { g.add("option %s=%s", key, value) }
	switch g.rng.IntN(10) {
	case 0, 1:
		set("ip", "v6")
		g.opts.IP = "v6"
	case 2, 3:
		set("ip", "dual")
		g.opts.IP = "dual"
	}
	switch g.rng.IntN(10) {
	case 0:
		set("traffic", config.NoEncap)
		g.opts.TrafficMode = config.NoEncap
	case 1:
		set("traffic", config.Hybrid)
		g.opts.TrafficMode = config.Hybrid
	}
	if g.chance(20) {
		set("tunnel", modes.TunnelVXLAN)
		g.opts.TunnelType = modes.TunnelVXLAN
	}
	if g.chance(10) {
		set("proxyAll", "false")
		g.opts.ProxyAll = false
	}
	if g.chance(10) {
		set("proxyLoadBalancerIPs", "false")
		g.opts.ProxyLoadBalancerIPs = false
	}
	if g.chance(15) {
		set("maxEgressIPsPerNode", fmt.Sprint(g.between(1, 2)))
	}
	if g.chance(25) {
		set("loadBalancerMode", modes.LoadBalancerDSR)
		g.opts.LoadBalancerMode = modes.LoadBalancerDSR
	}
	if g.chance(20) && g.opts.IPv4() {
		set("podCIDRSize", "28") // few addresses, so that they are soon reused
		g.opts.PodCIDRSize = 28
	}
	if g.chance(30) {
		set("serviceCIDR", "10.96.0.0/28,fd00:96::/124") // few ClusterIPs, so that they are soon reused
		g.fewClusterIPs = true
	}
	if g.chance(10) {
		set("skipServices", "default/s1")
	}
	if g.chance(10) {
		set("membership", config.MembershipGroups)
	}
	if g.chance(10) {
		set("nodePortAddresses", pick(g, "172.18.0.0/16", "172.18.0.11/32,fd00:18::11/128", "203.0.113.0/24"))
		return
	}
	// Dirty nodes require that the agent serves everything that kube-proxy did. Otherwise kube-proxy's leftover rules
	// would still affect traffic.
	if g.chance(20) && g.opts.ProxyAll {
		set("dirty", "true")
		g.dirty = true
	}
}

// remove deletes every occurrence of v from list, in place, and returns the shortened slice.
func remove[T comparable](list []T, v T) []T {
	return slices.DeleteFunc(list, func(x T) bool { return x == v })
}
