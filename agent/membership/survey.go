package membership

import (
	"maps"
	"slices"
	"time"
)

// UpstreamResult says whether this node can reach its router, or an API server that does not run on a node. The
// function Seams.Witness runs that test.
type UpstreamResult int

// The results of probing the router and the API servers.
const (
	// NoWitness means that the node has no router or external API server to probe.
	NoWitness UpstreamResult = iota
	// WitnessSilent means that no API server replied, and that the router is not known to reply to probes at all.
	WitnessSilent
	// RouterSilent means that not even the router replied, although it usually does.
	RouterSilent
	// WitnessReplied means that the router or an API server replied.
	WitnessReplied
)

// reachability is how much of the network this node can reach, as measured by Detector.survey.
type reachability int

const (
	// isolated means that this node reaches neither its router nor an API server. It has also lost most nodes, or has
	// lost the router and does not hear the whole cluster. Its own network has failed, so it declares no member dead.
	isolated reachability = iota
	// upstreamOnly means that this node reaches its router or an API server, but none of the sampled nodes. It waits
	// for the timeout before it declares a member dead.
	upstreamOnly
	// undetermined means that there is nothing to probe, as in a two-node cluster without a router or an external API
	// server.
	undetermined
	// connected means that this node's own network works.
	connected
)

// networkState is a Detector's record of this node's own connectivity.
type networkState struct {
	isolated bool
	// needsResync is set from the start of an isolation until this node has exchanged state with another agent, or
	// resyncDeadline has passed. Other nodes may have taken over its addresses meanwhile.
	needsResync    bool
	resyncDeadline time.Time
	// recoveredAt is the time, after an isolation, from which a missing ping reply counts as evidence again.
	recoveredAt time.Time
	// surveying is set while reconnect waits for a survey.
	surveying bool
}

// recoveryPeriod is how long other nodes may stay unreachable after this node has regained its network. The delay
// arises because Linux retries ARP only once a second for each neighbour.
const recoveryPeriod = 3 * time.Second

// sampleSize is the maximum number of other nodes that Detector.survey pings to test this node's connectivity.
const sampleSize = 4

// wideSampleSize replaces sampleSize in Detector.surveyWithoutRouter. A small sample could lie within one rack.
const wideSampleSize = 32

// survey tests this node's own connectivity, and calls the function done once with the result. It probes the router and
// the API servers, and pings a random sample of the nodes that count as alive. The sample excludes suspectNode, the
// node whose silence prompted the test, if there is one.
//
// Nodes that have never replied to a ping are sampled only if includeUnpingable is true. If the agent of such a node
// responds to gossip, the node counts as reachable without a ping. That is weak evidence, because gossip is slow to
// notice that this node is cut off.
func (d *Detector) survey(suspectNode string, includeUnpingable bool, done func(reachability)) {
	sample := d.sampleMembers(suspectNode, includeUnpingable, sampleSize)
	t := surveyTally{pending: 1, hasSuspect: suspectNode != ""}
	finished := false
	count := func() {
		t.pending--
		r := t.reachability()
		if finished || (t.pending > 0 && r != connected) {
			return
		}
		finished = true
		if t.upstream == RouterSilent && t.hearsCluster() {
			d.surveyWithoutRouter(suspectNode, includeUnpingable, done)
			return
		}
		done(r)
	}
	d.pingMembers(sample, &t, count)
	t.upstream = RouterSilent // assumed until the result arrives
	d.seams.Witness(func(w UpstreamResult) {
		t.upstream = w
		count()
	})
}

// surveyWithoutRouter continues a survey in which the sampled nodes have replied, but the router has not. Either the
// router has failed, or this node is in a rack that has lost its uplink. To tell these apart, surveyWithoutRouter pings
// many more nodes. It calls done with connected if this node hears the whole cluster, and otherwise with isolated.
func (d *Detector) surveyWithoutRouter(suspectNode string, includeUnpingable bool, done func(reachability)) {
	sample := d.sampleMembers(suspectNode, includeUnpingable, wideSampleSize)
	t := surveyTally{pending: 1, hasSuspect: suspectNode != ""}
	for _, name := range d.Suspected() {
		if name != suspectNode && !slices.Contains(sample, name) {
			t.otherSuspects++
		}
	}
	count := func() {
		t.pending--
		switch {
		case t.pending > 0:
		case t.hearsCluster():
			done(connected)
		default:
			done(isolated)
		}
	}
	d.pingMembers(sample, &t, count)
	count()
}

// sampleMembers returns up to size random nodes that count as alive, without suspectNode. It includes nodes that have
// never replied to a ping only if includeUnpingable is true.
func (d *Detector) sampleMembers(suspectNode string, includeUnpingable bool, size int) []string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(d.members)), func(name string) bool {
		m := d.members[name]
		countsAsAlive := m.state == alive || m.state == suspected
		return name == suspectNode || !countsAsAlive || (!m.pingable && !includeUnpingable)
	})
	size = min(size, len(names))
	for i := range size {
		j := i + d.seams.Random(len(names)-i)
		names[i], names[j] = names[j], names[i]
	}
	return names[:size]
}

// pingMembers pings the nodes in sample, and counts their replies in t. It increments t.pending for each ping, and
// calls pingDone when that ping has finished.
func (d *Detector) pingMembers(sample []string, t *surveyTally, pingDone func()) {
	t.sampled = len(sample)
	for _, name := range sample {
		// Always ping a suspected member, because the reply to its first ping may still be on its way.
		if m := d.members[name]; !m.pingable && m.state == alive {
			t.replies++
			continue
		}
		t.pending++
		d.seams.Ping(name, func(replied bool) {
			if replied {
				t.replies++
				t.pingReplies++
			}
			pingDone()
		})
	}
}

// surveyTally counts the replies that Detector.survey receives from other nodes, the router and the API servers.
type surveyTally struct {
	sampled, replies, pending int
	// pingReplies is replies without the nodes that only respond to gossip.
	pingReplies int
	hasSuspect  bool
	// otherSuspects is the number of suspected members that were not sampled, apart from the survey's suspect.
	otherSuspects int
	upstream      UpstreamResult
}

// hearsCluster reports whether the replies show that this node's network works, even without a router. That is so if
// no node is missing, or if one is missing and at least two have replied to a ping. A majority is not enough, because
// most nodes may be in the rack that has lost its uplink.
func (t *surveyTally) hearsCluster() bool {
	missing := t.sampled - t.replies + t.otherSuspects
	if t.hasSuspect {
		missing++
	}
	return (missing == 0 && t.replies > 0) || (missing == 1 && t.pingReplies >= 2)
}

// reachability classifies this node's connectivity from the replies so far.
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

// isolate records that this node has lost its network, and starts the periodic attempts to reconnect.
func (d *Detector) isolate() {
	d.network.isolated = true
	d.network.needsResync = true
	d.tickIn(fastTick)
	d.seams.Changed()
}

// reconnect makes one attempt to regain contact with the cluster after this node has lost its network. Detector.tick
// calls it periodically until this node has resynchronised.
//
// While the network is still down, reconnect tests the connectivity again. Once the network is back, it tries to
// exchange the gossip state with the agent on a random node. It gives up when d.network.resyncDeadline has passed.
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

// endIsolation records that this node's network is back, and tries to exchange the gossip state with another agent. It
// restarts the timeout of every node that is suspected of having failed, because silence proves nothing while this node
// is cut off.
func (d *Detector) endIsolation() {
	d.network.isolated, d.network.resyncDeadline = false, d.seams.Now().Add(d.timeout)
	d.network.recoveredAt = d.seams.Now().Add(recoveryPeriod)
	for _, m := range d.watched {
		if m.state == suspected {
			m.deadline = d.network.resyncDeadline
			m.pingDue = true
		}
	}
	d.joinAny()
}

// joinAny tries to exchange the gossip state with the agent on a randomly chosen known node.
func (d *Detector) joinAny() {
	if names := slices.Sorted(maps.Keys(d.members)); len(names) > 0 {
		d.seams.Join(names[d.seams.Random(len(names))])
	}
}

// Exchanged records that this node has received the full gossip state of another agent, including which node holds
// which IP address. If this node had lost its network and has regained it, IsIsolated returns false from now on.
func (d *Detector) Exchanged() {
	if n := &d.network; n.needsResync && !n.isolated {
		n.needsResync = false
		d.missed = true
		d.seams.Changed()
	}
}
