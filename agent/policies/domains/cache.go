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
	"towtank/agent/pipeline"
	"towtank/agent/policies/dns"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// maxAddresses is the default size of one sandbox's DNS cache, in pairs of an address and a name. The oldest entries
// are evicted first. The size sets three limits:
//
//   - The names that the Pod's policy rules match share maxAddresses entries.
//   - All other names share a further maxAddresses/4 entries.
//   - A single name has at most maxAddresses/4 entries in each IP family.
const maxAddresses = 1024

const (
	// maxNames limits the names of one address, separately for matching and other names, because every change to the
	// address renders all its names again.
	maxNames = 32
	// addressesPerReply sets a rate limit: each second, a sandbox may learn this many addresses for each DNS reply that
	// it is allowed, with a burst of twice that. The switch's meter alone does not limit the agent's work, because one
	// packet can have thousands of addresses.
	addressesPerReply = 2
	// freshFor is longer than the switch may need to apply the flows of a new address.
	freshFor = 2 * time.Second
)

// podCache is the DNS state of one sandbox: the addresses that the sandbox has received from DNS, and the queries that
// the agent is sending on its behalf.
type podCache struct {
	sandbox, pod string
	addresses    []netip.Addr
	joiner       dns.Joiner
	deferred     []receivedReply
	confirmationQueue
	lookupQueue
	// spent is the level of the rate limiter's leaky bucket, in addresses, at the time spentAt.
	spent   float64
	spentAt time.Time
	// matching has the *entry values whose names a rule of the Pod matches, and others has the rest. byName and byWay
	// index both lists. All four are ordered oldest first.
	matching, others list.List
	byName           map[nameKey][]*entry
	byWay            map[unit.Way][]*entry
}

// nameKey is a domain name together with an IP family.
type nameKey struct {
	name string
	v6   bool
}

// entry is a cache entry: one address that a sandbox has received for one name.
type entry struct {
	// Remembered.Seconds is rounded up to a power of two and never decreases, so that repeated replies do not rewrite
	// flows.
	pipeline.Remembered
	lru     *list.List
	element *list.Element
	// timer removes the entry at the time expires. It was started with the duration lifetime.
	timer     boundary.Timer
	lifetime  time.Duration
	expires   time.Time
	learnedAt time.Time
}

func (e *entry) nameKey() nameKey { return nameKey{e.Name, e.Server.Is6()} }

// cacheFor returns the DNS cache of the newest sandbox that has the address a. It creates the cache if necessary. It
// returns nil if no sandbox has the address.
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

// tryConsume applies the sandbox's rate limit on caching addresses from DNS. It reports whether the given number of
// addresses is allowed now, and if so counts them against the limit. The limit is perSecond addresses a second, with a
// burst of twice that.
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

// preferred returns the first addresses of the DNS answer, up to the number that the cache keeps for one name. Clients
// try the first addresses first.
func (d *Domains) preferred(answer dns.Answer) []dns.Address {
	return answer.Addresses[:min(len(answer.Addresses), d.capacity()/4)]
}

// learn adds the addresses of the DNS answer to the sandbox's cache x, and evicts old entries that exceed a limit. It
// skips addresses of an IP family that the sandbox lacks. If the sandbox is over its rate limit, learn drops the whole
// answer and returns false.
func (d *Domains) learn(x *podCache, answer dns.Answer) bool {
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
		return false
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
	return true
}

// promote is called when the domain name patterns in a Pod's policy rules change. It moves the Pod's cached DNS entries
// that match the new patterns from podCache.others to podCache.matching, up to maxAddresses. Names that no rule matches
// can then no longer evict these entries.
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

// remember adds the address and name in r to the sandbox's cache x, or refreshes the existing entry for that pair. It
// returns the entry. The entry becomes the newest in the eviction list lru, and does not expire before the given
// lifetime has passed.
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

// publish writes to State.Answers the cached domain names for which the Pod address way.Client has received the address
// way.Server. Package policy reads that table.
func (d *Domains) publish(x *podCache, way unit.Way) {
	var row []state.Answer
	for _, e := range x.byWay[way] {
		row = append(row, state.Answer{Name: e.Name, Seconds: e.Seconds, Tag: e.Tag})
	}
	slices.SortFunc(row, func(a, b state.Answer) int { return strings.Compare(a.Name, b.Name) })
	d.state.Answers.Put(way, row, len(row) > 0)
}

// restore fills the DNS caches at start-up, from the flows in dump in which the previous agent stored the entries. Each
// entry gets its full lifetime again, because the Pod may have received the address again while no agent was running.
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

// NameOf returns the domain name for which the Pod address way.Client most recently received the address way.Server
// from DNS. If no name is cached, it returns the result of UnconfirmedName, which may be "".
func (d *Domains) NameOf(way unit.Way) string {
	x := d.caches[way.Client]
	if x == nil || len(x.byWay[way]) == 0 {
		return d.UnconfirmedName(way)
	}
	return x.byWay[way][len(x.byWay[way])-1].Name
}

// IsFresh reports whether the Pod address way.Client has received the address way.Server from DNS within the last two
// seconds (freshFor). A reply that only refreshes a cached name does not count.
func (d *Domains) IsFresh(way unit.Way) bool {
	x, now := d.caches[way.Client], d.env.Clock.Now()
	fresh := func(e *entry) bool { return now.Sub(e.learnedAt).Abs() < freshFor }
	return x != nil && slices.ContainsFunc(x.byWay[way], fresh)
}
