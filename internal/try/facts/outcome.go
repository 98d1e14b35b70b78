package facts

import (
	"cmp"
	"slices"

	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Outcome is what became of the connections of one sender to a target, or of several senders.
type Outcome struct {
	Tried, Failed int
	Causes        []*Cause
	// Doubts say why a real cluster may give another verdict. With certain, some connection is blocked in any case.
	Doubts  []*Cause
	Certain bool
	// Probe is a connection that failed or, if none did, any; Got is what became of it. With anyone, each Pod that has
	// this outcome can send the probe.
	Probe  lang.Probe
	Got    sim.Verdict
	Anyone bool
	// As and Seen are as in Cell.
	As, Seen []string
	// Sources are those with which the client leaves the cluster.
	Sources []Source
	// Opens are the places of a name in which only the name allows the connection.
	Opens []names.Place

	// Passed is set if some connection got through, other than that of a Pod to itself, which sets itself. Stopped is
	// set if some did not, and Broken if that was not the work of a policy.
	Passed, Itself, Stopped, Broken bool
	// Open and Shut are where connections got through, and where they did not.
	Open, Shut []Door
	// Dead is how many backends of a route or a webhook cannot be reached.
	Dead int
}

// Source is how a connection leaves the cluster, in the words of a file of expectations.
type Source struct {
	// Name is NodeSource, or an Egress after EgressPrefix. Address is "" unless the input has it.
	Name, Address string
}

// The names of sources.
const (
	NodeSource   = "node"
	EgressPrefix = "egress/"
)

func (s Source) String() string { return cmp.Or(s.Address, s.Name) }

// Door is where a connection came to, in words that stay when Pods and addresses are others.
type Door struct {
	Workload string // "" if it is no Pod
	Port     uint16
	V6       bool
	// Server and client are Pods of StatefulSets, if policies may tell those apart. "" stands for any Pod.
	Server, client string
}

// containsPort reports whether a list has a door that may be the same as this one.
func containsPort(list []Door, d Door) bool {
	same := func(a, b string) bool { return a == b || a == "" || b == "" }
	return slices.ContainsFunc(list, func(e Door) bool {
		return e.Workload == d.Workload && e.Port == d.Port && e.V6 == d.V6 && same(e.Server, d.Server) &&
			same(e.client, d.client)
	})
}

// Only is the outcome where nothing has to be dialled.
func Only(why *Cause) *Outcome {
	o := &Outcome{}
	o.Add(why, lang.Probe{}, "")
	return o
}

// Add counts a connection; why is nil if it was answered.
func (o *Outcome) Add(why *Cause, probe lang.Probe, got sim.Verdict) { o.Count(why, probe, got, 1) }

// Count is add for a connection that stands for several.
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

// From returns the outcome as that of another sender of the same class, which has this name in its doors.
func (o *Outcome) From(a lang.Address, name string) *Outcome {
	same := *o
	if o.Anyone {
		same.Probe.From = a
	}
	if name != "" {
		same.Open, same.Shut = slices.Clone(o.Open), slices.Clone(o.Shut)
		for _, doors := range [][]Door{same.Open, same.Shut} {
			for i := range doors {
				doors[i].client = name
			}
		}
	}
	return &same
}

// At returns the part of an outcome that is about one backend of a Service or a route.
func (o *Outcome) At(b *Backend) *Outcome {
	if o == nil || b == nil {
		return o
	}
	leads := func(d Door) bool { return d.Workload == b.Of.Name && (b.Port.Protocol == "" || d.Port == b.Port.First) }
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

// Sum adds up the connections of several outcomes.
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
		all.Tried = all.Tried + o.Tried
		all.Failed = all.Failed + o.Failed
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

// Merge sums up several senders, or several ways to a target. If not all fare alike, it is they that are counted, and
// not their connections.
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

// Simulated is the verdict that the simulation gave, whatever the doubts are.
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

// Doubtful reports whether a real cluster may give another verdict. No policy repairs a connection that is broken.
func (o *Outcome) Doubtful() bool { return o != nil && len(o.Doubts) > 0 && !o.Broken }

func (o *Outcome) Verdict() Verdict {
	if o.Doubtful() {
		return Unknown
	}
	return o.Simulated()
}

// Why returns the causes of the verdict. With a client, those that lie with its own policies name them.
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

// accessLevel is how many of the connections of an outcome get through.
type accessLevel int

const (
	Absent accessLevel = iota // there is no such connection
	NoWay
	SomeWays
	AllWays
)

func (o *Outcome) Level() accessLevel {
	switch {
	case o == nil || o.Tried == 0:
		return Absent
	case !o.Stopped:
		return AllWays
	case o.Passed:
		return SomeWays
	}
	return NoWay
}
