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

// recentLists are the lists of -m recent by name, each with its oldest entry first. A list is replaced, never changed,
// so that a peek can keep the old one.
type recentLists map[string][]recentEntry

type recentEntry struct {
	source   netip.Addr
	lastSeen time.Time
}

// maxRecent is how many addresses a list holds: the default of xt_recent's parameter ip_list_tot.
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

// dropUnusedRecentLists deletes the lists that no rule names any more, as the kernel does.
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

// Reseed makes the random choices of -m statistic, and random ports, depend on a seed.
func (n *Netns) Reseed(seed uint64) { n.rand = rand.New(rand.NewPCG(seed, 0)) }

// packetRand returns the random numbers for a packet. A peek has its own, so that it does not change later choices.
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

// DeleteConntrack deletes entries that DumpConntrack has returned, and returns how many still existed.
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
