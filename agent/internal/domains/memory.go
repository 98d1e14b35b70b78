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

// A sandbox has room for maxAddresses pairs of an address and a name that its rules match, and for a quarter as many
// others. One name takes at most a quarter of the room in each IP family. The oldest pairs are evicted first.
const maxAddresses = 1024

const (
	// maxNames is how many names of each kind one address has, because each change renders all of them.
	maxNames = 32
	// One packet can have thousands of addresses, so the meter alone does not limit the work for a sandbox.
	// It may learn addressesPerReply times its limit of replies in a second, and twice that at once.
	addressesPerReply = 2
	// freshFor is longer than the switch may need to apply the flows of a new address.
	freshFor = 2 * time.Second
)

// podCache is what one sandbox has received.
type podCache struct {
	sandbox, pod string
	addresses    []netip.Addr
	joiner       dns.Joiner
	deferred     []receivedReply
	confirmationQueue
	lookupQueue
	// spent is how many addresses counted against its limit at the time spentAt.
	spent   float64
	spentAt time.Time
	// matching and others are lists of *entry, and byName has both kinds. In all of them the oldest come first.
	matching, others list.List
	byName           map[nameKey][]*entry
	byWay            map[unit.Way][]*entry
}

// nameKey is a name in one IP family.
type nameKey struct {
	name string
	v6   bool
}

// entry is one address of one name.
type entry struct {
	// Its Seconds are a power of two that only grows, so that repeated answers rewrite no flow.
	pipeline.Remembered
	lru     *list.List
	element *list.Element
	// The timer was started for lifetime, and fires at ends.
	timer     boundary.Timer
	lifetime  time.Duration
	expires   time.Time
	learnedAt time.Time
}

func (e *entry) nameKey() nameKey { return nameKey{e.Name, e.Server.Is6()} }

// cacheFor returns the memory of the sandbox that has an address, or nil if none has it.
func (d *Domains) cacheFor(a netip.Addr) *podCache {
	at := d.state.View.SandboxesAt
	if x := d.caches[a]; x != nil || !at.Holds(a) {
		return x
	}
	s := at.Peek(a)[0]
	x := &podCache{sandbox: s.Unit(), pod: s.PodKey(), byName: map[nameKey][]*entry{}, byWay: map[unit.Way][]*entry{}}
	for _, ip := range s.IPs {
		if at.Peek(ip.Addr())[0] == s && d.caches[ip.Addr()] == nil {
			x.addresses = append(x.addresses, ip.Addr())
			d.caches[ip.Addr()] = x
		}
	}
	return x
}

// tryConsume reports whether a sandbox may learn some more addresses now, and counts them.
func (x *podCache) tryConsume(addresses int, perSecond float64, now time.Time) bool {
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

func (d *Domains) capacity() int { return cmp.Or(d.env.Cfg.Thresholds.DomainAddresses, maxAddresses) }

// preferred returns the addresses of an answer for which a name has room. Clients prefer the first ones.
func (d *Domains) preferred(answer dns.Answer) []dns.Address {
	return answer.Addresses[:min(len(answer.Addresses), d.capacity()/4)]
}

func (d *Domains) learn(x *podCache, answer dns.Answer) {
	total := d.capacity()
	lru := &x.others
	limit := total / 4
	if matchesAny(d.state.Domains.Peek(x.pod), answer.Name) {
		lru = &x.matching
		limit = total
	}
	addresses := answer.Addresses // the first ones are learned last, and so evicted last
	if !x.tryConsume(len(addresses), float64(addressesPerReply*d.env.Cfg.DomainReplies()), d.env.Clock.Now()) {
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
		e := d.remember(x, lru, pipeline.Remembered{Way: way, Name: answer.Name, Seconds: seconds, Tag: tag}, lifetime)
		for len(x.byName[e.nameKey()]) > total/4 {
			d.evict(x, x.byName[e.nameKey()][0])
		}
		sameList := slices.DeleteFunc(slices.Clone(x.byWay[way]), func(other *entry) bool { return other.lru != lru })
		for _, old := range sameList[:max(0, len(sameList)-maxNames)] {
			d.evict(x, old)
		}
		for lru.Len() > limit {
			d.evict(x, lru.Front().Value.(*entry))
		}
	}
}

// promote moves the addresses of a Pod that its changed rules match, so that other names no longer evict them.
func (d *Domains) promote(pod string, patterns []string) {
	for _, s := range d.state.View.SandboxesOf.Peek(pod) {
		for _, ip := range s.IPs {
			x := d.caches[ip.Addr()]
			if x == nil {
				continue
			}
			for next := x.others.Front(); next != nil && x.matching.Len() < maxAddresses; {
				e := next.Value.(*entry)
				next = next.Next()
				if matchesAny(patterns, e.Name) {
					x.others.Remove(e.element)
					e.lru, e.element = &x.matching, x.matching.PushBack(e)
				}
			}
		}
	}
}

// remember makes an address the newest one of a sandbox, and keeps it for at least a lifetime.
func (d *Domains) remember(x *podCache, lru *list.List, r pipeline.Remembered, lifetime time.Duration) *entry {
	e := &entry{Remembered: r, learnedAt: d.env.Clock.Now()}
	if i := slices.IndexFunc(x.byWay[r.Way], func(e *entry) bool { return e.Name == r.Name }); i >= 0 {
		e = x.byWay[r.Way][i]
		e.Seconds = max(e.Seconds, r.Seconds)
		x.unlink(e)
	}
	e.lru, e.element = lru, lru.PushBack(e)
	x.byName[e.nameKey()] = append(x.byName[e.nameKey()], e)
	x.byWay[e.Way] = append(x.byWay[e.Way], e)
	if ends := d.env.Clock.Now().Add(lifetime); lifetime >= e.lifetime || ends.After(e.expires) {
		if e.timer != nil {
			e.timer.Stop()
		}
		e.lifetime = lifetime
		e.expires = ends
		e.timer = d.env.Clock.AfterFunc(lifetime, boundary.Background, func() {
			if e.lru != nil && e.expires.Equal(ends) { // a timer that was due may run although it was stopped
				d.forget(x, e)
				d.recordExpiry(x, e)
			}
		})
	}
	d.publish(x, e.Way)
	return e
}

func (x *podCache) unlink(e *entry) {
	e.lru.Remove(e.element)
	e.lru = nil
	remove(x.byName, e.nameKey(), e)
	remove(x.byWay, e.Way, e)
}

func remove[K, E comparable](lists map[K][]E, key K, e E) {
	lists[key] = slices.DeleteFunc(lists[key], func(other E) bool { return other == e })
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}

func (d *Domains) evict(x *podCache, e *entry) {
	if e.lru == &x.matching {
		d.counts.Evicted++
	}
	d.forget(x, e)
}

func (d *Domains) forget(x *podCache, e *entry) {
	e.timer.Stop()
	x.unlink(e)
	d.publish(x, e.Way)
}

func (d *Domains) removeCache(x *podCache) {
	x.deferred = nil
	x.dropUnconfirmed()
	x.dropLookups()
	for _, entries := range []*list.List{&x.matching, &x.others} {
		for entries.Len() > 0 {
			d.forget(x, entries.Front().Value.(*entry))
		}
	}
	for _, a := range x.addresses {
		delete(d.caches, a)
	}
}

// publish writes the names of an address to the table that policies read.
func (d *Domains) publish(x *podCache, way unit.Way) {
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
	if d.lookupsEnabled() {
		d.markRestoredForLookup()
	}
	for _, o := range dump {
		r, ok := pipeline.RememberedIn(o)
		if !ok {
			continue
		}
		if x := d.cacheFor(r.Client); x != nil && r.Tag == pipeline.TagOf(x.sandbox, r.Name) {
			d.remember(x, &x.matching, r, time.Duration(r.Seconds)*time.Second)
		}
	}
}

// NameOf returns the name for which a Pod has received an address most recently, or "" if there is none.
func (d *Domains) NameOf(way unit.Way) string {
	x := d.caches[way.Client]
	if x == nil || len(x.byWay[way]) == 0 {
		return d.Claimed(way)
	}
	return x.byWay[way][len(x.byWay[way])-1].Name
}

// IsFresh reports whether a Pod has received an address for a new name a moment ago.
func (d *Domains) IsFresh(way unit.Way) bool {
	x, now := d.caches[way.Client], d.env.Clock.Now()
	fresh := func(e *entry) bool { return now.Sub(e.learnedAt).Abs() < freshFor }
	return x != nil && slices.ContainsFunc(x.byWay[way], fresh)
}
