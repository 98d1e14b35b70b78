package domains

import (
	"cmp"
	"container/list"
	"math/bits"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/dns"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// A sandbox has room for mostAddresses pairs of an address and a name that its rules match, and for a quarter as many
// others. One name takes at most a quarter of the room in each IP family. The oldest pairs are evicted first.
const mostAddresses = 1024

const (
	// mostNames is how many names of each kind one address has, because each change renders all of them.
	mostNames = 32
	// One packet can have thousands of addresses, so the meter alone does not limit the work for a sandbox.
	// It may learn addressesPerReply times its limit of replies in a second, and twice that at once.
	addressesPerReply = 2
	// freshFor is longer than the switch may need to apply the flows of a new address.
	freshFor = 2 * time.Second
)

// asker is what one sandbox has received.
type asker struct {
	sandbox, pod string
	addresses    []netip.Addr
	joiner       dns.Joiner
	early        []received
	confirming
	lookingUp
	// spent is how many addresses counted against its limit at the time spentAt.
	spent   float64
	spentAt time.Time
	// matching and others are lists of *entry, and byName has both kinds. In all of them the oldest come first.
	matching, others list.List
	byName           map[family][]*entry
	byWay            map[unit.Way][]*entry
}

// family is a name in one IP family.
type family struct {
	name string
	v6   bool
}

// entry is one address of one name.
type entry struct {
	// Its Seconds are a power of two that only grows, so that repeated answers rewrite no flow.
	pipeline.Remembered
	in    *list.List
	place *list.Element
	// The timer was started for lifetime, and fires at ends.
	timer    boundary.Timer
	lifetime time.Duration
	ends     time.Time
	learned  time.Time
}

func (e *entry) family() family { return family{e.Name, e.Server.Is6()} }

// askerAt returns the memory of the sandbox that has an address, or nil if none has it.
func (d *Domains) askerAt(a netip.Addr) *asker {
	at := d.state.View.SandboxesAt
	if x := d.askers[a]; x != nil || !at.Holds(a) {
		return x
	}
	s := at.Peek(a)[0]
	x := &asker{sandbox: s.Unit(), pod: s.PodKey(), byName: map[family][]*entry{}, byWay: map[unit.Way][]*entry{}}
	for _, ip := range s.IPs {
		if at.Peek(ip.Addr())[0] == s && d.askers[ip.Addr()] == nil {
			x.addresses = append(x.addresses, ip.Addr())
			d.askers[ip.Addr()] = x
		}
	}
	return x
}

// afford reports whether a sandbox may learn some more addresses now, and counts them.
func (x *asker) afford(addresses int, perSecond float64, now time.Time) bool {
	x.spent = max(0, x.spent-now.Sub(x.spentAt).Abs().Seconds()*perSecond)
	x.spentAt = now
	if x.spent+float64(addresses) > 2*perSecond {
		return false
	}
	x.spent += float64(addresses)
	return true
}

func matchesAny(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return dns.Matches(pattern, name) })
}

func (d *Domains) room() int { return cmp.Or(d.env.Cfg.Thresholds.DomainAddresses, mostAddresses) }

// preferred returns the addresses of an answer for which a name has room. Clients prefer the first ones.
func (d *Domains) preferred(answer dns.Answer) []dns.Address {
	return answer.Addresses[:min(len(answer.Addresses), d.room()/4)]
}

func (d *Domains) learn(x *asker, answer dns.Answer) {
	most := d.room()
	in := &x.others
	room := most / 4
	if matchesAny(d.state.Domains.Peek(x.pod), answer.Name) {
		in = &x.matching
		room = most
	}
	addresses := answer.Addresses // the first ones are learned last, and so evicted last
	if !x.afford(len(addresses), float64(addressesPerReply*d.env.Cfg.DomainReplies()), d.env.Clock.Now()) {
		d.counts.Lost++
		return
	}
	tag := pipeline.TagOf(x.sandbox, answer.Name)
	for _, a := range slices.Backward(addresses) {
		i := slices.IndexFunc(x.addresses, func(own netip.Addr) bool { return own.Is6() == a.Is6() })
		if i < 0 {
			continue
		}
		lifetime := max(time.Duration(a.TTLSeconds)*time.Second, d.env.Cfg.ShortestDomainTTL())
		seconds := uint32(1) << bits.Len32(uint32((lifetime-1)/time.Second))
		way := unit.Way{Client: x.addresses[i], Server: a.Addr}
		e := d.remember(x, in, pipeline.Remembered{Way: way, Name: answer.Name, Seconds: seconds, Tag: tag}, lifetime)
		for len(x.byName[e.family()]) > most/4 {
			d.evict(x, x.byName[e.family()][0])
		}
		alike := slices.DeleteFunc(slices.Clone(x.byWay[way]), func(other *entry) bool { return other.in != in })
		for _, old := range alike[:max(0, len(alike)-mostNames)] {
			d.evict(x, old)
		}
		for in.Len() > room {
			d.evict(x, in.Front().Value.(*entry))
		}
	}
}

// promote moves the addresses of a Pod that its changed rules match, so that other names no longer evict them.
func (d *Domains) promote(pod string, patterns []string) {
	for _, s := range d.state.View.SandboxesOf.Peek(pod) {
		for _, ip := range s.IPs {
			x := d.askers[ip.Addr()]
			if x == nil {
				continue
			}
			for next := x.others.Front(); next != nil && x.matching.Len() < mostAddresses; {
				e := next.Value.(*entry)
				next = next.Next()
				if matchesAny(patterns, e.Name) {
					x.others.Remove(e.place)
					e.in, e.place = &x.matching, x.matching.PushBack(e)
				}
			}
		}
	}
}

// remember makes an address the newest one of a sandbox, and keeps it for at least a lifetime.
func (d *Domains) remember(x *asker, in *list.List, r pipeline.Remembered, lifetime time.Duration) *entry {
	e := &entry{Remembered: r, learned: d.env.Clock.Now()}
	if i := slices.IndexFunc(x.byWay[r.Way], func(e *entry) bool { return e.Name == r.Name }); i >= 0 {
		e = x.byWay[r.Way][i]
		e.Seconds = max(e.Seconds, r.Seconds)
		x.unlink(e)
	}
	e.in, e.place = in, in.PushBack(e)
	x.byName[e.family()] = append(x.byName[e.family()], e)
	x.byWay[e.Way] = append(x.byWay[e.Way], e)
	if ends := d.env.Clock.Now().Add(lifetime); lifetime >= e.lifetime || ends.After(e.ends) {
		if e.timer != nil {
			e.timer.Stop()
		}
		e.lifetime = lifetime
		e.ends = ends
		e.timer = d.env.Clock.AfterFunc(lifetime, boundary.Background, func() {
			if e.in != nil && e.ends.Equal(ends) { // a timer that was due may run although it was stopped
				d.forget(x, e)
				d.lapse(x, e)
			}
		})
	}
	d.publish(x, e.Way)
	return e
}

func (x *asker) unlink(e *entry) {
	e.in.Remove(e.place)
	e.in = nil
	remove(x.byName, e.family(), e)
	remove(x.byWay, e.Way, e)
}

func remove[K, E comparable](lists map[K][]E, key K, e E) {
	lists[key] = slices.DeleteFunc(lists[key], func(other E) bool { return other == e })
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}

func (d *Domains) evict(x *asker, e *entry) {
	if e.in == &x.matching {
		d.counts.Evicted++
	}
	d.forget(x, e)
}

func (d *Domains) forget(x *asker, e *entry) {
	e.timer.Stop()
	x.unlink(e)
	d.publish(x, e.Way)
}

func (d *Domains) forgetAsker(x *asker) {
	x.early = nil
	x.dropClaims()
	x.dropLookups()
	for _, entries := range []*list.List{&x.matching, &x.others} {
		for entries.Len() > 0 {
			d.forget(x, entries.Front().Value.(*entry))
		}
	}
	for _, a := range x.addresses {
		delete(d.askers, a)
	}
}

// publish writes the names of an address to the table that policies read.
func (d *Domains) publish(x *asker, way unit.Way) {
	var row []state.Answer
	for _, e := range x.byWay[way] {
		row = append(row, state.Answer{Name: e.Name, Seconds: e.Seconds, Tag: e.Tag})
	}
	slices.SortFunc(row, func(a, b state.Answer) int { return strings.Compare(a.Name, b.Name) })
	d.state.Answers.Put(way, row, len(row) > 0)
}

// restore reads what the previous agent has stored. Each address starts its lifetime again, because the Pod may have
// received it once more while no agent was reading.
func (d *Domains) restore(dump []datapath.Object) {
	if d.resolves() {
		d.noteRestored()
	}
	for _, o := range dump {
		r, ok := pipeline.RememberedIn(o)
		if !ok {
			continue
		}
		if x := d.askerAt(r.Client); x != nil && r.Tag == pipeline.TagOf(x.sandbox, r.Name) {
			d.remember(x, &x.matching, r, time.Duration(r.Seconds)*time.Second)
		}
	}
}

// NameOf returns the name for which a Pod has received an address most recently, or "" if there is none.
func (d *Domains) NameOf(way unit.Way) string {
	x := d.askers[way.Client]
	if x == nil || len(x.byWay[way]) == 0 {
		return d.Claimed(way)
	}
	return x.byWay[way][len(x.byWay[way])-1].Name
}

// IsFresh reports whether a Pod has received an address for a new name a moment ago.
func (d *Domains) IsFresh(way unit.Way) bool {
	x, now := d.askers[way.Client], d.env.Clock.Now()
	fresh := func(e *entry) bool { return now.Sub(e.learned).Abs() < freshFor }
	return x != nil && slices.ContainsFunc(x.byWay[way], fresh)
}
