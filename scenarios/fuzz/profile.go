package fuzz

import (
	"maps"
	"slices"
)

// topic is a category of actions. Each seed gives every topic a weight, which determines how often its actions are
// chosen.
type topic string

const (
	topicPods          topic = "pods"
	topicServices      topic = "services"
	topicEgress        topic = "egress"
	topicNodes         topic = "nodes" // labels and annotations
	topicTraffic       topic = "traffic"
	topicTime          topic = "time"
	topicAgents        topic = "agents"
	topicOVS           topic = "ovs"
	topicPower         topic = "power"
	topicNetwork       topic = "network"
	topicWatches       topic = "watches"
	topicEffects       topic = "effects"
	topicClocks        topic = "clocks"
	topicManualChanges topic = "hands" // commands that an administrator runs on a node
	topicController    topic = "controller"
	topicCNI           topic = "cni"
	topicPolicies      topic = "policies" // see choosePolicies
)

// faultTopics lists the categories of actions that inject faults. Each seed disables a random subset of them.
var faultTopics = []topic{
	topicAgents, topicOVS, topicPower, topicNetwork, topicWatches, topicEffects, topicClocks, topicManualChanges,
	topicController,
}

// nonFaultTopics lists the categories of actions that inject no faults. It omits topicPolicies, whose weight
// choosePolicies sets.
var nonFaultTopics = []topic{topicPods, topicServices, topicEgress, topicNodes, topicTraffic, topicTime, topicCNI}

// profiles maps the name of each fuzzing profile to its mix of actions: a factor for the weight of each category of
// actions (topic). A category that is not listed has the factor 1, and the factor 0 disables a category.
var profiles = map[string]map[topic]float64{
	"all": {},
	"churn": {topicPods: 3, topicCNI: 3, topicOVS: 0, topicPower: 0, topicNetwork: 0, topicManualChanges: 0,
		topicEgress: 0.5},
	"egress": {topicEgress: 4, topicNodes: 3, topicServices: 0.3, topicNetwork: 2, topicPower: 2,
		topicController: 2},
	"services": {topicServices: 4, topicPods: 2, topicEgress: 0},
	"faults": {topicAgents: 3, topicOVS: 3, topicPower: 3, topicNetwork: 3, topicWatches: 3, topicEffects: 3,
		topicManualChanges: 3, topicController: 3},
	policyProfile:    {topicPods: 1.5},
	lifecycleProfile: {topicEgress: 2},
	"calm":           calmWeights,
	realProfile:      calmWeights,
	SweepProfile:     calmWeights,
}

// realProfile names the fuzzing profile for real nodes, as opposed to the simulator. Its scenarios have only steps that
// real nodes support and that finish quickly.
const realProfile = "real"

// calmWeights is a mix of actions (see profiles) that injects no faults.
var calmWeights = map[topic]float64{
	topicAgents: 0, topicOVS: 0, topicPower: 0, topicNetwork: 0, topicWatches: 0, topicEffects: 0, topicClocks: 0,
	topicManualChanges: 0,
	topicController:    0,
}

// Profiles returns the sorted names of the fuzzing profiles, which are the valid values of Config.Profile. A profile
// determines the mix of steps in generated scenarios.
func Profiles() []string { return slices.Sorted(maps.Keys(profiles)) }

// profileAllows reports whether the fuzzing profile enables all the given categories of actions. It ignores whether the
// current seed has disabled a category at random. Scripted tests that are rarely generated use this check, because
// checking the seed's weights would make those tests rarer still.
func (g *generator) profileAllows(topics ...topic) bool {
	for _, t := range topics {
		if weight, listed := profiles[g.cfg.Profile][t]; listed && weight <= 0 {
			return false
		}
	}
	return true
}

// chooseTopicWeights picks a random weight for each category of actions (topic), and disables some categories. This is
// swarm testing: a scenario with fewer kinds of steps finds bugs that stay hidden when everything happens at once.
func (g *generator) chooseTopicWeights() {
	profileWeight := func(t topic) float64 {
		if w, ok := profiles[g.cfg.Profile][t]; ok {
			return w
		}
		return 1
	}
	for _, t := range nonFaultTopics {
		g.weights[t] = profileWeight(t) * pick(g, 0.3, 1, 1, 3)
	}
	g.weights[topicEgress] *= pick(g, 0.0, 1, 1, 1)
	for _, t := range faultTopics {
		g.weights[t] = profileWeight(t) * pick(g, 0, 0, 0.3, 1, 3)
	}
	g.harmlessFaultsOnly = true
	for _, t := range []topic{topicOVS, topicPower, topicNetwork, topicManualChanges} {
		g.harmlessFaultsOnly = g.harmlessFaultsOnly && g.weights[t] == 0
	}
}

// action is one kind of random event that the generator can pick, such as creating a Pod. It adds one or a few steps to
// the scenario.
type action struct {
	topic    topic
	weight   float64
	stream   randomStream          // the source of the action's random numbers
	possible func(*generator) bool // reports whether the action can run now; nil means always
	run      func(*generator)
}

// actions lists all actions from which the generator picks random steps. It is set in init to avoid an initialization
// cycle.
var actions []action

func init() {
	actions = slices.Concat(timeActions, podActions, serviceActions, egressActions, trafficActions, faultActions,
		policyActions, raceActions, hostileActions)
}

// timeActions are the random actions that advance the simulation: by some events, by a duration, or until the cluster
// has settled.
var timeActions = []action{
	{topicTime, 8, planStream, nil, func(g *generator) { g.add("step %d", pick(g, 1, 2, 5, 10, 30, 100)) }},
	{topicTime, 4, planStream, nil, func(g *generator) {
		g.add("advance %s", pick(g, "1ms", "10ms", "50ms", "200ms", "1s", "1s", "3s", "7s", "20s"))
	}},
	{topicTime, 1, planStream, nil, func(g *generator) { g.add("advance %s", pick(g, "30s", "45s", "70s")) }},
	// Settle and probe, but not after a manual change on a node: only the next audit repairs that, and settle does not
	// wait for audits.
	{topicTime, 4, planStream, func(g *generator) bool { return !g.changedManually }, func(g *generator) {
		g.settle()
		for range g.between(0, 2) {
			g.reseed(trafficStream)
			g.probe()
		}
	}},
}
