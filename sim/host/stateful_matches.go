package host

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
)

// recentLists holds the address lists of the iptables match -m recent, by list name. Each list has its oldest entry
// first. A list is replaced rather than modified, so that EndPeek can restore the old version.
type recentLists map[string][]recentEntry

type recentEntry struct {
	source   netip.Addr
	lastSeen time.Time
}

// maxRecent is the maximum number of addresses in one list of the iptables match -m recent. It is the default of
// xt_recent's parameter ip_list_tot.
const maxRecent = 100

func (n *Netns) matchRecent(m host.MatchRecent, source netip.Addr) bool {
	list := n.recent[m.Name]
	i := slices.IndexFunc(list, func(s recentEntry) bool { return s.source == source })
	if !m.Set {
		return i >= 0 && (m.Seconds == 0 || n.now().Sub(list[i].lastSeen) <= time.Duration(m.Seconds)*time.Second)
	}
	list = slices.Clone(list)
	if i >= 0 {
		list = slices.Delete(list, i, i+1)
	} else if len(list) == maxRecent {
		list = list[1:]
	}
	if n.peek != nil && n.peek.recent == nil {
		n.peek.recent = maps.Clone(n.recent)
	}
	n.recent[m.Name] = append(list, recentEntry{source, n.now()})
	return true
}

// dropUnusedRecentLists deletes the address lists of the iptables match -m recent that no rule refers to any more, as
// the kernel does.
func (n *Netns) dropUnusedRecentLists() {
	if len(n.recent) == 0 {
		return
	}
	used := map[string]bool{}
	for _, st := range n.ip {
		for _, table := range slices.Sorted(maps.Keys(st.iptables)) {
			for _, c := range st.iptables[table].ordered() {
				for _, r := range c.rules {
					for _, m := range r.spec.Matches {
						if recent, ok := m.(host.MatchRecent); ok {
							used[recent.Name] = true
						}
					}
				}
			}
		}
	}
	maps.DeleteFunc(n.recent, func(name string, _ []recentEntry) bool { return !used[name] })
}

// Reseed replaces the namespace's random generator by one with the given seed. The generator chooses random ports, MAC
// addresses and WireGuard keys, and the outcome of the iptables match -m statistic.
func (n *Netns) Reseed(seed uint64) { n.rand = rand.New(rand.NewPCG(seed, 0)) }

// packetRand returns the random generator for decisions about packets. Between BeginPeek and EndPeek, packets must have
// no lasting effects. In that period packetRand returns a separate generator, so that later random decisions stay the
// same.
func (n *Netns) packetRand() *rand.Rand {
	if n.peek == nil {
		return n.rand
	}
	if n.peekRand == nil {
		n.peekRand = rand.New(rand.NewPCG(1, 1))
	}
	return n.peekRand
}

// AddCounter creates an nfacct counter, so that rules can name it. The model does not count packets.
func (n *Netns) AddCounter(name string) { n.counters[name] = true }

// DeleteConntrack deletes the given entries, as returned by DumpConntrack, and returns how many of them still existed.
func (n *Netns) DeleteConntrack(entries []datapath.ConntrackEntry) int {
	count := 0
	for _, c := range n.ct.live(n.now()) {
		src, dst := c.orig.addrPorts()
		if slices.ContainsFunc(entries, func(e datapath.ConntrackEntry) bool {
			return e.Proto == c.orig.proto && e.OrigSrc == src && e.OrigDst == dst
		}) {
			n.ct.remove(c)
			count++
		}
	}
	return count
}
