package membership

import (
	"maps"
	"slices"
	"time"
)

// Testimony is the result of Seams.Witness.
type Testimony int

// The results.
const (
	// NoWitness means that the node has nobody to ask.
	NoWitness Testimony = iota
	// WitnessSilent means that no API server has replied, and the router is not known to reply at all.
	WitnessSilent
	// RouterSilent means that not even the router has replied, although it usually does.
	RouterSilent
	WitnessReplied
)

// reachability is how much of the network this node reaches.
type reachability int

const (
	// isolated: this node reaches no witness, and has lost its router or most nodes. Its own network has failed, so it
	// declares no member dead.
	isolated reachability = iota
	// alone: it reaches a witness, but none of several other nodes. It waits for the timeout.
	upstreamOnly
	// unsure: there is nobody to ask, as in a cluster of two nodes without a witness.
	undetermined
	connected
)

// networkState is what a Detector knows about this node's own network.
type networkState struct {
	isolated bool
	// needsResync is set from the isolation until this node has exchanged state with another one, or has tried to for the
	// timeout. Other nodes may have taken its addresses meanwhile.
	needsResync    bool
	resyncDeadline time.Time
	// recoveredAt is when a missing reply is evidence again.
	recoveredAt time.Time
	// surveying is set while reconnect waits for a survey.
	surveying bool
}

// recoveryPeriod is how long some nodes may stay unreachable after an isolation has ended. Linux repeats an ARP request once
// a second, for each neighbour by itself.
const recoveryPeriod = 3 * time.Second

// sampleSize is how many other nodes a survey asks.
const sampleSize = 4

// survey finds out what this node reaches, apart from a suspect. A node that has never replied to a ping counts by
// its gossip, and only with all set, because it takes the gossip a while to miss all members.
func (d *Detector) survey(suspect string, all bool, done func(reachability)) {
	sample := slices.DeleteFunc(slices.Sorted(maps.Keys(d.members)), func(name string) bool {
		m := d.members[name]
		return name == suspect || (m.state != alive && m.state != suspected) || (!m.pingable && !all)
	})
	for i := range min(len(sample), sampleSize) {
		j := i + d.seams.Random(len(sample)-i)
		sample[i], sample[j] = sample[j], sample[i]
	}
	t := surveyTally{sampled: min(len(sample), sampleSize), pending: 1, hasSuspect: suspect != ""}
	count := func() {
		t.pending--
		if r := t.reachability(); done != nil && (t.pending == 0 || r == connected) {
			report := done
			done = nil
			report(r)
		}
	}
	for _, name := range sample[:t.sampled] {
		// A silent member is pinged in any case, because the reply to its first ping may still be under way.
		if m := d.members[name]; !m.pingable && m.state == alive {
			t.replies++
			continue
		}
		t.pending++
		d.seams.Ping(name, func(replied bool) {
			if replied {
				t.replies++
			}
			count()
		})
	}
	t.upstream = RouterSilent // until the reply is there
	d.seams.Witness(func(w Testimony) {
		t.upstream = w
		count()
	})
}

// surveyTally has the replies to a survey.
type surveyTally struct {
	sampled, replies, pending int
	hasSuspect                bool
	upstream                  Testimony
}

func (t *surveyTally) reachability() reachability {
	nodes := t.sampled + 1
	if t.hasSuspect {
		nodes++
	}
	switch {
	case t.upstream == RouterSilent:
	case 2*(t.replies+1) > nodes, t.replies > 0 && t.upstream != WitnessSilent:
		return connected
	case t.upstream == WitnessReplied && t.sampled == 0:
		return connected
	case t.upstream == WitnessReplied:
		return upstreamOnly
	case t.upstream == NoWitness && t.sampled == 0:
		return undetermined
	}
	return isolated
}

func (d *Detector) isolate() {
	d.network.isolated = true
	d.network.needsResync = true
	d.tickIn(fastTick)
	d.seams.Changed()
}

// reconnect runs in each tick while the network is outdated.
func (d *Detector) reconnect() {
	n := &d.network
	switch {
	case !n.isolated && d.seams.Now().After(n.resyncDeadline):
		d.Exchanged()
	case !n.isolated:
		d.joinAny()
	case !n.surveying:
		n.surveying = true
		d.survey("", true, func(r reachability) {
			n.surveying = false
			if r != isolated {
				d.endIsolation()
			}
		})
	}
}

// endIsolation gives all members their whole timeout again, because the time without a network says nothing about them.
func (d *Detector) endIsolation() {
	d.network.isolated, d.network.resyncDeadline = false, d.seams.Now().Add(d.timeout)
	d.network.recoveredAt = d.seams.Now().Add(recoveryPeriod)
	for _, m := range d.watched { //determinism:ignore each is changed by itself
		if m.state == suspected {
			m.deadline = d.network.resyncDeadline
			m.pingDue = true
		}
	}
	d.joinAny()
}

// joinAny tries to join a member.
func (d *Detector) joinAny() {
	if names := slices.Sorted(maps.Keys(d.members)); len(names) > 0 {
		d.seams.Join(names[d.seams.Random(len(names))])
	}
}

// Exchanged records that this node has received the whole state of another agent, with its claims.
func (d *Detector) Exchanged() {
	if n := &d.network; n.needsResync && !n.isolated {
		n.needsResync = false
		d.missed = true
		d.seams.Changed()
	}
}
