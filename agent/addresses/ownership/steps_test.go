package ownership

import "towtank/agent/boundary"

// This file defines how the cluster proceeds by itself. Watches, gossip, failure detection and decisions interleave
// freely. A timer fires only when nothing faster remains to be done.

// model is the configuration of a search.
type model struct {
	decide   func(Situation) Decision
	failback bool
	// sharedFaults adds faults that all nodes have together.
	sharedFaults bool
	// fastStatus lets a write of the status overtake the gossip, which multiplies the number of states.
	fastStatus bool
	// maxFaults and maxEvents limit each run. faultKinds lists the faults to inject, or is nil for all of them.
	maxFaults, maxEvents uint8
	faultKinds           []fault
}

// delay is the time before a step, shortest first.
type delay uint8

const (
	soon          delay = iota // a message or a decision
	statusWrite                // a request to the API server
	aloneWait                  // the extra wait of a candidate that hears no other agent
	holderDelay                // until a lost router or API server lowers the grade of a holder
	memberTimeout              // until a silent node's switch is probed
	retention                  // until a barred holder gives up waiting for a successor
	probation                  // until a node that has regained its router or the API server competes again
	grace                      // until a silent node that forwards loses its addresses
	memberExpiry               // until the failure detector forgets a silent node
	never
)

// step is a transition to the state next. A trace prints the node, which may be noNode, and then the text.
type step struct {
	node nodeID
	text string
	next world
}

// stepList collects the steps from one state.
type stepList struct {
	from  *world
	steps []step
	// delay is the shortest delay of any step by the cluster. The first numOwn steps are the cluster's steps with that
	// delay, and the others are faults and events.
	delay  delay
	numOwn int
	// isInformed is set if all agents have learnt what they can about the API objects and the members.
	isInformed bool
	discarded  world
}

// add adds a step by the cluster, unless a faster one exists. It returns the next state for the caller to modify.
func (l *stepList) add(after delay, id nodeID, text string) *world {
	if after > l.delay {
		l.discarded = *l.from
		return &l.discarded
	}
	if after < l.delay {
		l.steps = l.steps[:0]
		l.delay = after
	}
	return l.push(id, text)
}

func (l *stepList) push(id nodeID, text string) *world {
	l.steps = append(l.steps, step{id, text, *l.from})
	return &l.steps[len(l.steps)-1].next
}

// expand replaces the content of the list with all steps from the state w.
func (m *model) expand(w *world, l *stepList) {
	*l = stepList{from: w, steps: l.steps[:0], delay: never, isInformed: true}
	for id := range numNodes {
		if w.nodes[id].runsAgent() {
			m.addObservations(l, id)
			addHealthTimers(l, id)
			addGossip(l, id)
			m.addAgentSteps(l, id)
		}
	}
	for id := range numNodes {
		addMemberTimer(l, id)
	}
	l.numOwn = len(l.steps)
	addSharedRepairs(l)
	m.addFaults(l)
	m.addEvents(l)
	for i := range l.steps {
		l.steps[i].next.renumberClaims()
	}
}

var noticeTexts = [numNodes]string{"notices the state of n0", "notices the state of n1", "notices the state of n2"}

// addObservations lets the agent on me learn about the API objects, itself and the other nodes.
func (m *model) addObservations(l *stepList, me nodeID) {
	w := l.from
	n := &w.nodes[me]
	observe := func(text string) *node {
		l.isInformed = false
		return &l.add(soon, me, text).nodes[me]
	}
	if n.reachesAPI() && n.cache != w.api {
		next := observe("syncs its cache")
		next.cache = w.api
		next.wroteStatus = false
		if claimant := n.claim.claimant(); claimant != noNode && claimant != me {
			wasEligible := n.sawClaimantLeave || n.cache.gradeOf(claimant) != boundary.GradeBarred
			next.sawClaimantLeave = wasEligible && w.api.gradeOf(claimant) == boundary.GradeBarred
		}
	}
	aware := *n
	aware.noticeHealth()
	aware.readiness = aware.trueReadiness()
	if aware != *n {
		*observe("updates its readiness") = aware
	}
	for other := range numNodes {
		if record := w.probe(me, other); other != me && record != n.members[other] {
			observe(noticeTexts[other]).setMember(other, record)
		}
	}
}

var hearTexts = [numNodes]string{"gets a claim from n0", "gets a claim from n1", "gets a claim from n2"}

func addGossip(l *stepList, me nodeID) {
	n := &l.from.nodes[me]
	for other := range numNodes {
		sender := &l.from.nodes[other]
		if n.gossips() && sender.gossips() && sender.claim.supersedes(n.claim) {
			next := &l.add(soon, me, hearTexts[other]).nodes[me]
			next.claim = sender.claim
			next.sawClaimantLeave = n.sawClaimantLeave && sender.claim.term == n.claim.term
		}
	}
}

var timerTexts = [never]string{
	memberTimeout: "exceeds the member timeout",
	grace:         "exceeds the grace",
	memberExpiry:  "is forgotten",
}

// addMemberTimer adds the expiry of the shortest timer that any agent runs for the node other.
func addMemberTimer(l *stepList, other nodeID) {
	if l.delay == soon {
		return
	}
	timer := never
	for id := range numNodes {
		timer = min(timer, l.from.nodes[id].memberTimer(id, other))
	}
	if timer != never {
		l.add(timer, other, timerTexts[timer]).expireMember(other, timer)
	}
}
