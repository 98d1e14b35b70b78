package facts

import (
	"cmp"
	"slices"

	"towtank/internal/app/try/lists"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/names"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Outcome sums up the results of the connections from one or more clients to a target.
type Outcome struct {
	Tried, Failed int
	Causes        []*Cause
	// Doubts are reasons why a real cluster may give a different verdict. Certain is set if at least one connection is
	// blocked regardless of them.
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
	// These are the workload ports at which connections got through, and at which they failed.
	Open, Shut []ReachedPort
	// Dead is the number of unreachable backends of a route or a webhook.
	Dead int
}

// Source is the source address of a connection that leaves the cluster, as a file of expectations names it.
type Source struct {
	// Name is NodeSource, or EgressPrefix followed by the name of an Egress. Address is "" unless the input has it.
	Name, Address string
}

// The names of sources.
const (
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

// containsPort reports whether an entry of list matches d. An empty Pod name on either side matches any Pod.
func containsPort(list []ReachedPort, d ReachedPort) bool {
	same := func(a, b string) bool { return a == b || a == "" || b == "" }
	return slices.ContainsFunc(list, func(e ReachedPort) bool {
		return e.Workload == d.Workload && e.Port == d.Port && e.V6 == d.V6 && same(e.Server, d.Server) &&
			same(e.client, d.client)
	})
}

// Only returns an outcome of one connection with the cause why, for results that are known without sending a packet. A
// nil cause means success.
func Only(why *Cause) *Outcome {
	o := &Outcome{}
	o.Add(why, lang.Probe{}, "")
	return o
}

// Add counts one connection. why is nil if it succeeded. probe repeats the connection, and got is its simulated result.
func (o *Outcome) Add(why *Cause, probe lang.Probe, got sim.Verdict) { o.Count(why, probe, got, 1) }

// Count is like Add, but counts the connection n times.
func (o *Outcome) Count(why *Cause, probe lang.Probe, got sim.Verdict, n int) {
	broken := why != nil && why.Verdict == Unreached
	failed := broken || (why != nil && why.Verdict == Blocked)
	if (failed && o.Failed == 0) || (broken && !o.Broken) || o.Tried == 0 {
		o.Probe = probe
		o.Got = got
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

// From returns a copy of o for another Pod of the same class. The copy's probe starts at the given address, if any Pod
// may send it. name, unless empty, is recorded as the client's StatefulSet Pod name.
func (o *Outcome) From(a lang.Address, name string) *Outcome {
	same := *o
	if o.Anyone {
		same.Probe.From = a
	}
	if name != "" {
		same.Open, same.Shut = slices.Clone(o.Open), slices.Clone(o.Shut)
		for _, doors := range [][]ReachedPort{same.Open, same.Shut} {
			for i := range doors {
				doors[i].client = name
			}
		}
	}
	return &same
}

// At returns o restricted to the connections that arrived at backend b of a Service or a route. It returns o itself if
// b is nil or no connection got that far.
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

// Same reports whether o and p have equal counts, and causes and doubts with the same keys.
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

// Sum returns one outcome that has all connections of the outcomes in list.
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

// Merge combines the outcomes of several clients, or of several paths to a target. If all have the same Tried and
// Failed counts, the result keeps those counts. Otherwise it counts the outcomes, and how many of them had a failure.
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

// Simulated returns the worst verdict among the causes of o, ignoring its doubts. It returns None if o has no
// connections.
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

// Doubtful reports whether a real cluster may give a different verdict. A broken outcome is never doubtful, because no
// policy could make it work. o may be nil.
func (o *Outcome) Doubtful() bool { return o != nil && len(o.Doubts) > 0 && !o.Broken }

// Verdict returns Unknown if o is doubtful, and otherwise the simulated verdict.
func (o *Outcome) Verdict() Verdict {
	if o.Doubtful() {
		return Unknown
	}
	return o.Simulated()
}

// Why returns the causes and doubts that explain the verdict of o. If c is not nil, a general cause about the client's
// own policies is replaced by causes that name the policies of c.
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

// The levels, in ascending order.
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
