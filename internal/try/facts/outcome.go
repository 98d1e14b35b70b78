package facts

import (
	"cmp"
	"slices"

	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Outcome sums up the results of the connections from one or more clients to a target.
type Outcome struct {
	Tried, Failed int
	Causes        []*Cause
	// Doubts are reasons why a real cluster may give a different verdict. Certain is set if at least one connection is
	// blocked regardless of those reasons.
	Doubts  []*Cause
	Certain bool
	// Probe repeats a connection that failed or, if none failed, the first connection. Got is its result. Anyone is set
	// if every Pod with this outcome could be the source of Probe.
	Probe  lang.Probe
	Got    sim.Verdict
	Anyone bool
	// As has the client's source addresses outside the cluster. Seen describes the address that the target sees, in
	// words that are comparable between clusters.
	As, Seen []string
	// Sources are the Egresses, or the node, whose address the client has when it leaves the cluster.
	Sources []Source
	// Opens are the possible locations of a domain name that the client can reach only because of a rule for that name.
	Opens []names.Place

	// Passed is set if a connection got through, not counting that of a Pod to itself, which sets Itself. Stopped is
	// set if a connection did not get through, and Broken if one failed for a reason other than a policy.
	Passed, Itself, Stopped, Broken bool
	// Open lists the workload ports at which connections got through. Shut lists the ports at which connections failed.
	Open, Shut []ReachedPort
	// Dead is the number of unreachable backends of a route or a webhook.
	Dead int
}

// Source tells where a connection that leaves the cluster gets its source address: from an Egress object, or from the
// client's node. Its values are spelled as in the "as" clause of an expectations file.
type Source struct {
	// Name says whose address the connection gets. It is NodeSource, PodSource, or EgressPrefix followed by the name of
	// an Egress. Address is the IP address itself, or "" if the input does not contain it.
	Name, Address string
}

// NodeSource is the value of Source.Name if a connection leaves the cluster with the address of the client's node. If
// an Egress provides the address, Source.Name is EgressPrefix followed by the name of that Egress. With the setting
// noSNAT, a Pod that keeps its own address has PodSource.
const (
	PodSource    = "pod"
	NodeSource   = "node"
	EgressPrefix = "egress/"
)

func (s Source) String() string { return cmp.Or(s.Address, s.Name) }

// ReachedPort identifies the workload and port at which a connection arrived. It has no addresses, so that it can be
// compared between clusters.
type ReachedPort struct {
	Workload string // "" if the destination is not a Pod
	Port     uint16
	V6       bool
	// Server and client are the names of StatefulSet Pods, if policies may distinguish them. "" matches any Pod.
	Server, client string
}

// containsPort reports whether list has an entry with the same workload, port and IP family as d. The fields Server and
// client, which name StatefulSet Pods, must also be equal, unless one side is empty.
func containsPort(list []ReachedPort, d ReachedPort) bool {
	same := func(a, b string) bool { return a == b || a == "" || b == "" }
	return slices.ContainsFunc(list, func(e ReachedPort) bool {
		return e.Workload == d.Workload && e.Port == d.Port && e.V6 == d.V6 && same(e.Server, d.Server) &&
			same(e.client, d.client)
	})
}

// Only returns an Outcome that counts a single connection with the given cause. A nil cause means success. Only is for
// results that are known without sending a packet.
func Only(why *Cause) *Outcome {
	o := &Outcome{}
	o.Add(why, lang.Probe{}, "")
	return o
}

// Add records the result of one connection in o. The parameter "cause" explains that result, and is nil for a success
// that needs no remark. The parameter "probe" is the scenario step that repeats the connection, and simVerdict is the
// simulator's result for that step.
func (o *Outcome) Add(cause *Cause, probe lang.Probe, simVerdict sim.Verdict) {
	o.Count(cause, probe, simVerdict, 1)
}

// Count records n connections with the same result in o. The parameter "why" explains that result, and is nil for a
// success that needs no remark. The parameter "probe" is a scenario step that repeats one of the connections, and
// simVerdict is the simulator's result for that step.
func (o *Outcome) Count(why *Cause, probe lang.Probe, simVerdict sim.Verdict, n int) {
	broken := why != nil && why.Verdict == Unreached
	failed := broken || (why != nil && why.Verdict == Blocked)
	if (failed && o.Failed == 0) || (broken && !o.Broken) || o.Tried == 0 {
		o.Probe = probe
		o.Got = simVerdict
	}
	o.Tried += n
	if failed {
		o.Failed += n
	}
	stopped := failed || (why != nil && why.Empty)
	o.Broken = o.Broken || broken
	o.Stopped = o.Stopped || stopped
	o.Passed = o.Passed || !stopped
	if why != nil && (len(o.Causes) == 0 || o.Causes[len(o.Causes)-1] != why) {
		o.Causes = append(o.Causes, why)
	}
}

// From returns a copy of o for another client Pod that gets the same result. clientAddr is the address of that Pod. It
// becomes the source of the copy's example connection (Probe), but only if any Pod can be that source (o.Anyone).
// podName is the name of the Pod if it belongs to a StatefulSet, and may be "". The copy records it in the entries of
// Open and Shut.
func (o *Outcome) From(clientAddr lang.Address, podName string) *Outcome {
	same := *o
	if o.Anyone {
		same.Probe.From = clientAddr
	}
	if podName != "" {
		same.Open, same.Shut = slices.Clone(o.Open), slices.Clone(o.Shut)
		for _, doors := range [][]ReachedPort{same.Open, same.Shut} {
			for i := range doors {
				doors[i].client = podName
			}
		}
	}
	return &same
}

// At returns a copy of o that describes only the connections which arrived at the backend b of a Service or a route. In
// the copy, Passed and Stopped refer to those connections, but Tried still counts all connections. At returns o itself
// if o or b is nil, or if no connection arrived at b.
func (o *Outcome) At(b *Backend) *Outcome {
	if o == nil || b == nil {
		return o
	}
	leads := func(d ReachedPort) bool {
		return d.Workload == b.Of.Name && (b.Port.Protocol == "" || d.Port == b.Port.First)
	}
	part := *o
	part.Passed, part.Stopped = slices.ContainsFunc(o.Open, leads), slices.ContainsFunc(o.Shut, leads)
	if !part.Passed && !part.Stopped { // no connection came that far
		return o
	}
	if !part.Stopped {
		part.Failed = 0
		part.Broken = false
		part.Causes = slices.DeleteFunc(slices.Clone(o.Causes), func(why *Cause) bool { return why.Verdict != Unknown })
	}
	return &part
}

// Same reports whether the outcomes o and p are equivalent. They must count the same numbers of tried and failed
// connections, and their Causes and Doubts must have the same keys.
func (o *Outcome) Same(p *Outcome) bool {
	keys := func(list []*Cause) (out []string) {
		for _, why := range list {
			out = append(out, why.Key)
		}
		slices.Sort(out)
		return slices.Compact(out)
	}
	return o.Tried == p.Tried && o.Failed == p.Failed && slices.Equal(keys(o.Causes), keys(p.Causes)) &&
		slices.Equal(keys(o.Doubts), keys(p.Doubts))
}

// Sum adds up the outcomes in the list: the result counts all their connections and has all their causes. Nil and empty
// outcomes are skipped. If only one outcome remains, Sum returns it without copying.
func Sum(list []*Outcome) *Outcome {
	list = slices.DeleteFunc(slices.Clone(list), func(o *Outcome) bool { return o == nil || o.Tried == 0 })
	if len(list) == 0 {
		return &Outcome{}
	}
	if len(list) == 1 {
		return list[0]
	}
	all := &Outcome{}
	seen := map[*Cause]bool{}
	for i, o := range list {
		if i == 0 || (o.Failed > 0 && (all.Failed == 0 || (o.Broken && !all.Broken))) {
			all.Probe = o.Probe
			all.Got = o.Got
			all.Anyone = o.Anyone
		}
		all.Tried += o.Tried
		all.Failed += o.Failed
		all.Passed = all.Passed || o.Passed
		all.Itself = all.Itself || o.Itself
		all.Stopped = all.Stopped || o.Stopped
		all.Broken = all.Broken || o.Broken
		all.Certain = all.Certain || o.Certain
		all.Open, all.Shut = lists.Union(all.Open, o.Open...), lists.Union(all.Shut, o.Shut...)
		all.As, all.Seen = lists.Union(all.As, o.As...), lists.Union(all.Seen, o.Seen...)
		all.Sources = lists.Union(all.Sources, o.Sources...)
		all.Doubts, all.Opens = lists.Union(all.Doubts, o.Doubts...), lists.Union(all.Opens, o.Opens...)
		for _, why := range o.Causes {
			if !seen[why] {
				seen[why], all.Causes = true, append(all.Causes, why)
			}
		}
	}
	return all
}

// Merge returns one outcome that summarises the outcomes of several clients, or of several paths to a target. It
// differs from Sum mainly in the counts Tried and Failed:
//
//   - If all outcomes in list have the same counts, the result has those counts.
//   - Otherwise Tried is the number of outcomes, and Failed is the number of outcomes with a failure.
//
// Outcomes without connections are skipped.
func Merge(list []*Outcome) *Outcome {
	list = slices.DeleteFunc(slices.Clone(list), func(o *Outcome) bool { return o.Tried == 0 })
	all := *Sum(list)
	if len(list) == 0 {
		return &all
	}
	all.Tried = list[0].Tried
	all.Failed = list[0].Failed
	all.Anyone = false
	if slices.ContainsFunc(list, func(o *Outcome) bool { return o.Tried != all.Tried || o.Failed != all.Failed }) {
		all.Tried = len(list)
		all.Failed = 0
		for _, o := range list {
			all.Failed += min(o.Failed, 1)
		}
	}
	return &all
}

// Simulated returns the worst verdict among the causes of the outcome. From best to worst, the order is Reached, None,
// Unknown, Blocked, Unreached. The result is None if o is nil or counts no connections.
//
// Unlike the method Verdict, Simulated ignores the reasons why a real cluster may behave differently (o.Doubts).
func (o *Outcome) Simulated() Verdict {
	if o == nil || o.Tried == 0 {
		return None
	}
	verdict := Reached
	for _, v := range []Verdict{None, Unknown, Blocked, Unreached} {
		if slices.ContainsFunc(o.Causes, func(why *Cause) bool { return why.Verdict == v }) {
			verdict = v
		}
	}
	return verdict
}

// Doubtful reports whether a real cluster may give a different verdict than the simulation. It is false if a connection
// failed for a reason other than a policy, because no policy could make that connection work. o may be nil.
func (o *Outcome) Doubtful() bool { return o != nil && len(o.Doubts) > 0 && !o.Broken }

// Verdict returns the verdict to report for the outcome. That is Unknown if a real cluster may behave differently (see
// Doubtful), and otherwise the verdict of the simulation.
func (o *Outcome) Verdict() Verdict {
	if o.Doubtful() {
		return Unknown
	}
	return o.Simulated()
}

// Why returns the entries of o.Doubts and o.Causes that explain the outcome's verdict. Some causes are worded
// generally, because many clients share them. If client c is not nil, Why replaces such a cause with causes that name
// the policies of that client.
func (o *Outcome) Why(c *model.Client) (out []*Cause) {
	if o == nil {
		return nil
	}
	verdict := o.Verdict()
	for _, why := range slices.Concat(o.Doubts, o.Causes) {
		if why.Verdict != verdict {
			continue
		}
		before := len(out)
		if why.Of != nil && c != nil && c.Workload != nil {
			for _, p := range c.Workload.Clients {
				if own := why.Of(p); own != nil &&
					!slices.ContainsFunc(out, func(other *Cause) bool { return other.Key == own.Key }) {
					out = append(out, own)
				}
			}
		}
		if len(out) == before && (why.Of == nil || c == nil || before == 0) {
			out = append(out, why)
		}
	}
	return out
}

// accessLevel tells whether none, some or all of the connections of an outcome get through.
type accessLevel int

// The access levels tell how many connections of an outcome get through. They are in ascending order.
const (
	Absent accessLevel = iota // there is no such connection
	NonePass
	SomePass
	AllPass
)

// Level returns whether none, some or all connections of o get through. o may be nil.
func (o *Outcome) Level() accessLevel {
	switch {
	case o == nil || o.Tried == 0:
		return Absent
	case !o.Stopped:
		return AllPass
	case o.Passed:
		return SomePass
	}
	return NonePass
}
