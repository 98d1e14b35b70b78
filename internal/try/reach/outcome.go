package reach

import (
	"fmt"
	"slices"

	"towtank/internal/ground/plain"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/sim"
)

// outcome is what became of the connections of one sender to a target, or of several senders.
type outcome struct {
	tried, failed int
	causes        []*cause
	// doubts say why a real cluster may give another verdict. With certain, some connection is blocked in any case.
	doubts  []*cause
	certain bool
	// probe is a connection that failed or, if none did, any; got is what became of it. With anyone, each Pod that has
	// this outcome can send the probe.
	probe  lang.Probe
	got    sim.Verdict
	anyone bool
	// as and seen are as in Cell.
	as, seen []string
	// opens are the places of a name in which only the name allows the connection.
	opens []place

	// passed is set if some connection got through, other than that of a Pod to itself, which sets itself. stopped is
	// set if some did not, and broken if that was not the work of a policy.
	passed, itself, stopped, broken bool
	// open and shut are where connections got through, and where they did not.
	open, shut []door
	// dead is how many backends of a route or a webhook cannot be reached.
	dead int
}

// door is where a connection came to, in words that stay when Pods and addresses are others.
type door struct {
	workload string // "" if it is no Pod
	port     uint16
	v6       bool
	// server and client are Pods of StatefulSets, if policies may tell those apart. "" stands for any Pod.
	server, client string
}

// hasDoor reports whether a list has a door that may be the same as this one.
func hasDoor(list []door, d door) bool {
	same := func(a, b string) bool { return a == b || a == "" || b == "" }
	return slices.ContainsFunc(list, func(e door) bool {
		return e.workload == d.workload && e.port == d.port && e.v6 == d.v6 && same(e.server, d.server) &&
			same(e.client, d.client)
	})
}

// cause is why a connection failed, why nothing is known of it, or what is worth knowing besides.
type cause struct {
	verdict Verdict
	// key is the same of all that one change would mend. The text of the first is told, and the subjects of the others.
	key, subject string
	text         func() string
	// empty is set if nothing is known because the target has no endpoint here, and leaves if the connection has left
	// the simulation for one.
	empty, leaves bool
	policies      []string // that block, or may
	// ofAddress is set for a doubt about the real address of a domain name.
	ofAddress bool
	// of is set if the cause lies with each client's own policies. It returns the cause that names them.
	of func(client *pod) *cause
}

func because(v Verdict, format string, a ...any) *cause {
	text := fmt.Sprintf(format, a...)
	return &cause{verdict: v, key: text, text: func() string { return text }}
}

// ofClients returns a cause that holds for many clients, each of which has policies of its own.
func ofClients(v Verdict, text string, of func(client *pod) *cause) *cause {
	why := because(v, "%s", text)
	why.of = of
	return why
}

// only is the outcome where nothing has to be dialled.
func only(why *cause) *outcome {
	o := &outcome{}
	o.add(why, lang.Probe{}, "")
	return o
}

// add counts a connection; why is nil if it was answered.
func (o *outcome) add(why *cause, probe lang.Probe, got sim.Verdict) { o.count(why, probe, got, 1) }

// count is add for a connection that stands for several.
func (o *outcome) count(why *cause, probe lang.Probe, got sim.Verdict, n int) {
	broken := why != nil && why.verdict == Unreached
	failed := broken || why != nil && why.verdict == Blocked
	if failed && o.failed == 0 || broken && !o.broken || o.tried == 0 {
		o.probe, o.got = probe, got
	}
	if o.tried += n; failed {
		o.failed += n
	}
	stopped := failed || why != nil && why.empty
	o.broken, o.stopped, o.passed = o.broken || broken, o.stopped || stopped, o.passed || !stopped
	if why != nil && (len(o.causes) == 0 || o.causes[len(o.causes)-1] != why) {
		o.causes = append(o.causes, why)
	}
}

// from returns the outcome as that of another sender of the same class, which has this name in its doors.
func (o *outcome) from(a lang.Address, name string) *outcome {
	same := *o
	if o.anyone {
		same.probe.From = a
	}
	if name != "" {
		same.open, same.shut = slices.Clone(o.open), slices.Clone(o.shut)
		for _, doors := range [][]door{same.open, same.shut} {
			for i := range doors {
				doors[i].client = name
			}
		}
	}
	return &same
}

// at returns the part of an outcome that is about one backend of a Service or a route.
func (o *outcome) at(b *backend) *outcome {
	if o == nil || b == nil {
		return o
	}
	leads := func(d door) bool { return d.workload == b.of.name && (b.port.Protocol == "" || d.port == b.port.First) }
	part := *o
	part.passed, part.stopped = slices.ContainsFunc(o.open, leads), slices.ContainsFunc(o.shut, leads)
	if !part.passed && !part.stopped { // no connection came that far
		return o
	}
	if !part.stopped {
		part.failed, part.broken = 0, false
		part.causes = slices.DeleteFunc(slices.Clone(o.causes), func(why *cause) bool { return why.verdict != Unknown })
	}
	return &part
}

func (o *outcome) same(p *outcome) bool {
	keys := func(list []*cause) (out []string) {
		for _, why := range list {
			out = append(out, why.key)
		}
		slices.Sort(out)
		return slices.Compact(out)
	}
	return o.tried == p.tried && o.failed == p.failed && slices.Equal(keys(o.causes), keys(p.causes)) &&
		slices.Equal(keys(o.doubts), keys(p.doubts))
}

// sum adds up the connections of several outcomes.
func sum(list []*outcome) *outcome {
	list = slices.DeleteFunc(slices.Clone(list), func(o *outcome) bool { return o == nil || o.tried == 0 })
	if len(list) == 0 {
		return &outcome{}
	}
	if len(list) == 1 {
		return list[0]
	}
	all, told := &outcome{}, map[*cause]bool{}
	for i, o := range list {
		if i == 0 || o.failed > 0 && (all.failed == 0 || o.broken && !all.broken) {
			all.probe, all.got, all.anyone = o.probe, o.got, o.anyone
		}
		all.tried, all.failed = all.tried+o.tried, all.failed+o.failed
		all.passed, all.itself = all.passed || o.passed, all.itself || o.itself
		all.stopped, all.broken = all.stopped || o.stopped, all.broken || o.broken
		all.certain = all.certain || o.certain
		all.open, all.shut = union(all.open, o.open...), union(all.shut, o.shut...)
		all.as, all.seen = union(all.as, o.as...), union(all.seen, o.seen...)
		all.doubts, all.opens = union(all.doubts, o.doubts...), union(all.opens, o.opens...)
		for _, why := range o.causes {
			if !told[why] {
				told[why], all.causes = true, append(all.causes, why)
			}
		}
	}
	return all
}

// merge sums up several senders, or several ways to a target. If not all fare alike, it is they that are counted, and
// not their connections.
func merge(list []*outcome) *outcome {
	list = slices.DeleteFunc(slices.Clone(list), func(o *outcome) bool { return o.tried == 0 })
	all := *sum(list)
	if len(list) == 0 {
		return &all
	}
	all.tried, all.failed, all.anyone = list[0].tried, list[0].failed, false
	if slices.ContainsFunc(list, func(o *outcome) bool { return o.tried != all.tried || o.failed != all.failed }) {
		all.tried, all.failed = len(list), 0
		for _, o := range list {
			all.failed += min(o.failed, 1)
		}
	}
	return &all
}

func union[T comparable](list []T, more ...T) []T {
	for _, v := range more {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// simulated is the verdict that the simulation gave, whatever the doubts are.
func (o *outcome) simulated() Verdict {
	if o == nil || o.tried == 0 {
		return None
	}
	verdict := Reached
	for _, v := range []Verdict{None, Unknown, Blocked, Unreached} {
		if slices.ContainsFunc(o.causes, func(why *cause) bool { return why.verdict == v }) {
			verdict = v
		}
	}
	return verdict
}

// doubtful reports whether a real cluster may give another verdict. No policy repairs a connection that is broken.
func (o *outcome) doubtful() bool { return o != nil && len(o.doubts) > 0 && !o.broken }

func (o *outcome) verdict() Verdict {
	if o.doubtful() {
		return Unknown
	}
	return o.simulated()
}

// why returns the causes of the verdict. With a client, those that lie with its own policies name them.
func (o *outcome) why(c *client) (out []*cause) {
	if o == nil {
		return nil
	}
	verdict := o.verdict()
	for _, why := range slices.Concat(o.doubts, o.causes) {
		if why.verdict != verdict {
			continue
		}
		before := len(out)
		if why.of != nil && c != nil && c.workload != nil {
			for _, p := range c.workload.clients {
				if own := why.of(p); own != nil &&
					!slices.ContainsFunc(out, func(other *cause) bool { return other.key == own.key }) {
					out = append(out, own)
				}
			}
		}
		if len(out) == before && (why.of == nil || c == nil || before == 0) {
			out = append(out, why)
		}
	}
	return out
}

// level is how many of the connections of an outcome get through.
type level int

const (
	absent level = iota // there is no such connection
	noWay
	someWays
	allWays
)

func (o *outcome) level() level {
	switch {
	case o == nil || o.tried == 0:
		return absent
	case !o.stopped:
		return allWays
	case o.passed:
		return someWays
	}
	return noWay
}

// reasons numbers the causes.
type reasons struct {
	byKey    map[string]int // from 1, by key and by text
	texts    []string
	verdicts []Verdict
	subjects [][]string
	named    map[[2]string]bool // the subjects, by the text
	traced   int
}

// tell returns the number of a cause. One of a failure fails the table.
func (c *cluster) tell(why *cause) int {
	r := &c.reasons
	if r.byKey == nil {
		r.byKey, r.named = map[string]int{}, map[[2]string]bool{}
	}
	c.t.OK = c.t.OK && why.verdict != Unreached
	n := r.byKey[why.key]
	if n == 0 {
		text := why.text()
		if n = r.byKey[text]; n == 0 {
			r.texts, r.subjects, r.verdicts = append(r.texts, text), append(r.subjects, nil),
				append(r.verdicts, why.verdict)
			n = len(r.texts)
		}
		r.byKey[why.key], r.byKey[text] = n, n
	}
	if k := [2]string{r.texts[n-1], why.subject}; why.subject != "" && !r.named[k] {
		r.named[k], r.subjects[n-1] = true, append(r.subjects[n-1], why.subject)
	}
	return n
}

func (r *reasons) sentences() []string {
	out := []string{}
	for i, text := range r.texts {
		if len(r.subjects[i]) > 1 {
			text += ". The same is true of " + some(r.subjects[i][1:])
		}
		out = append(out, plain.Line(report.Sentence(text)))
	}
	return out
}

// explain returns causes as sentences, once the table has its reasons.
func (c *cluster) explain(causes []*cause) (out []string) {
	for _, why := range causes {
		if n := c.byKey[why.key]; n > 0 && n <= len(c.t.Reasons) {
			out = union(out, c.t.Reasons[n-1])
		} else {
			out = union(out, plain.Line(report.Sentence(why.text())))
		}
	}
	return out
}

// maxTraced is how many connections are followed to find a reason: that takes a walk over the whole cluster.
const maxTraced = 100

// byTrace is the cause of a failure that the objects do not explain by themselves.
func (c *cluster) byTrace(key string, probe lang.Probe, got sim.Verdict) *cause {
	return &cause{verdict: Unreached, key: key + " " + string(got), text: func() string {
		if c.traced++; c.traced <= maxTraced {
			if sent, err := c.live.Try(probe); err == nil && sent.Why != "" {
				return sent.Why
			}
		}
		return fmt.Sprintf("%s -> %s: %s", probe.From, probe.To, got)
	}}
}
