package ovs

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// flowsPerRound is the approximate number of flows that readByCookies requests from the switch at a time. Each
// requested cookie counts as one additional flow. Requests by exact cookie are cheap, because Open vSwitch indexes
// flows by cookie.
const flowsPerRound = 200

// cookieStats describes the flows that have one cookie value.
type cookieStats struct {
	flows int // approximate number of flows
	// written is the value of channel.writes when a bundle last contained such a flow.
	written uint64
}

// hiddenTable is the OpenFlow table of Open vSwitch's internal flows. The switch returns these flows only for a request
// that names their cookie, 0.
const hiddenTable = 254

// readByCookies reads flows from the switch by requesting each cookie in ch.cookies, which avoids a scan of all flows.
//
// It returns no flows and false in two cases:
//
//   - Too many flows were written during the read.
//   - The switch's flow count for a table differs from the number of flows that were read. The counts of learnedTables
//     are not checked.
func (ch *channel) readByCookies(learnedTables []uint8) (flows []openflow.FlowEntry, complete bool, err error) {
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
		if size != seen[table] && !slices.Contains(learnedTables, uint8(table)) {
			return nil, false, nil
		}
	}
	ch.flowCount.Store(uint64(total))
	return flows, true, nil
}

// cookieRounds splits the flow cookies in ch.cookies into batches of about flowsPerRound flows each. It leaves out the
// cookies whose cookieStats.written is below minWrites, so a caller can select the recently written cookies. It also
// returns the current value of the write counter ch.writes.
func (ch *channel) cookieRounds(minWrites uint64) (rounds [][]uint64, currentWrites uint64) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	size := flowsPerRound
	for value, c := range ch.cookies {
		if c.written < minWrites {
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

// noteCookies records in ch.cookies that the flows in ops are being written, so that a concurrent dump reads their
// cookies again. It is called twice for each bundle: with nil results before the bundle is sent, and with the results
// afterwards. Only the first call adjusts the number of flows for each cookie.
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

// setCookies replaces ch.cookies with the cookies of the dumped flows. It ignores Towtank's flows in learnedTables,
// which hold learned flows. It keeps the cookies that were written during the dump. To identify them, the caller passes
// as writesAtStart the value that the counter ch.writes had when the dump started.
func (ch *channel) setCookies(flows []openflow.FlowEntry, learnedTables []uint8, writesAtStart uint64) {
	counts := map[uint64]int{}
	for _, f := range flows {
		if !openflow.OurCookie(f.Cookie) || !slices.Contains(learnedTables, f.Table) {
			counts[f.Cookie]++
		}
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	maps.DeleteFunc(ch.cookies, func(value uint64, c cookieStats) bool {
		return counts[value] == 0 && c.written <= writesAtStart
	})
	for value, n := range counts {
		ch.cookies[value] = cookieStats{n, ch.cookies[value].written}
	}
}

// multipartTableStats is the type of a multipart request for table statistics (OFPMP_TABLE_STATS in OpenFlow 1.5,
// section 7.3.5).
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
