package ovs

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// flowsPerRound is about how many flows an audit requests at a time; each request counts as one more flow. An audit
// requests flows by exact cookie, for which Open vSwitch has an index and needs no search.
const flowsPerRound = 200

// cookieStats describes the flows that have one cookie value.
type cookieStats struct {
	flows int // approximate number of flows
	// written is the value of channel.writes when a bundle last contained such a flow.
	written uint64
}

// hiddenTable holds Open vSwitch's internal flows. Only a request for their cookie, which is 0, returns them.
const hiddenTable = 254

// readByCookies reads the flows whose cookies are in ch.cookies. The result is not complete if the switch has other
// flows outside the tables listed in learned, or if too many flows were written during the read.
func (ch *channel) readByCookies(learned []uint8) (flows []openflow.FlowEntry, complete bool, err error) {
	found := map[uint64][]openflow.FlowEntry{}
	var sizes [256]int // by table
	read := func(cookies []uint64, more ...request) error {
		var requests []request
		for _, c := range cookies {
			delete(found, c)
			requests = append(requests, func(b []byte, xid uint32) []byte {
				return openflow.AppendCookieDumpRequest(b, xid, c, math.MaxUint64)
			})
		}
		return ch.exchange(append(requests, more...), func(raw []byte, m openflow.Message) {
			stats, _ := m.(openflow.FlowStats)
			for _, f := range stats.Flows {
				if f.Table != hiddenTable {
					found[f.Cookie] = append(found[f.Cookie], f)
				}
			}
			readTableSizes(raw, &sizes)
		})
	}
	rounds, began := ch.cookieRounds(0)
	for _, cookies := range rounds {
		if err := read(cookies); err != nil {
			return nil, false, err
		}
	}
	// Read the cookies that were written meanwhile again, together with the table sizes.
	rounds, _ = ch.cookieRounds(began + 1)
	if len(rounds) > 1 {
		return nil, false, nil
	}
	if err := read(slices.Concat(rounds...), appendTableStatsRequest); err != nil {
		return nil, false, err
	}
	var seen [256]int
	for _, c := range slices.Sorted(maps.Keys(found)) {
		for _, f := range found[c] {
			flows = append(flows, f)
			seen[f.Table]++
		}
	}
	total := 0
	for table, size := range sizes {
		total += size
		if size != seen[table] && !slices.Contains(learned, uint8(table)) {
			return nil, false, nil
		}
	}
	ch.flowCount.Store(uint64(total))
	return flows, true, nil
}

// cookieRounds returns the cookies that were written at or after the value since of ch.writes, split into rounds of
// about flowsPerRound flows. It also returns the current value of ch.writes.
func (ch *channel) cookieRounds(since uint64) (rounds [][]uint64, now uint64) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	size := flowsPerRound
	for value, c := range ch.cookies {
		if c.written < since {
			continue
		}
		size += 1 + c.flows
		if size > flowsPerRound {
			rounds = append(rounds, nil)
			size = 1 + c.flows
		}
		rounds[len(rounds)-1] = append(rounds[len(rounds)-1], value)
	}
	return rounds, ch.writes
}

// noteCookies records the cookies of the flows in ops as written. It is called before a bundle is sent, with nil
// results, and again with the results. Only the first call adjusts the flow counts.
func (ch *channel) noteCookies(ops []datapath.Op, results []datapath.OpResult) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.writes++
	note := func(o datapath.Object, change int) {
		if f, is := o.(*openflow.Flow); is {
			if results != nil {
				change = 0
			}
			ch.cookies[f.Cookie()] = cookieStats{max(ch.cookies[f.Cookie()].flows+change, 0), ch.writes}
		}
	}
	for _, op := range ops {
		note(op.New, 1)
		note(op.Old, -1)
	}
}

// setCookies replaces ch.cookies with the cookies of the dumped flows, ignoring our flows in the tables listed in
// learned. It keeps the cookies that were written after began, the value of ch.writes at the start of the dump.
func (ch *channel) setCookies(flows []openflow.FlowEntry, learned []uint8, began uint64) {
	counts := map[uint64]int{}
	for _, f := range flows {
		if !openflow.OurCookie(f.Cookie) || !slices.Contains(learned, f.Table) {
			counts[f.Cookie]++
		}
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	maps.DeleteFunc(ch.cookies, func(value uint64, c cookieStats) bool {
		return counts[value] == 0 && c.written <= began
	})
	for value, n := range counts {
		ch.cookies[value] = cookieStats{n, ch.cookies[value].written}
	}
}

// multipartTableStats is OFPMP_TABLE_STATS of OpenFlow 1.5, section 7.3.5.
const multipartTableStats = 3

func appendTableStatsRequest(b []byte, xid uint32) []byte {
	b = append(b, openflow.Version, byte(openflow.TypeMultipartRequest), 0, 16)
	return append(binary.BigEndian.AppendUint32(b, xid), 0, multipartTableStats, 0, 0, 0, 0, 0, 0)
}

// readTableSizes stores the flow count of each table in sizes, if reply is a table statistics reply. It ignores other
// replies.
func readTableSizes(reply []byte, sizes *[256]int) {
	const headerSize, entrySize = 16, 24
	if len(reply) < headerSize || binary.BigEndian.Uint16(reply[8:]) != multipartTableStats {
		return
	}
	for entries := reply[headerSize:]; len(entries) >= entrySize; entries = entries[entrySize:] {
		sizes[entries[0]] = int(binary.BigEndian.Uint32(entries[4:]))
	}
}
