package ovs

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Open vSwitch has an index for whole cookies, so a request for one needs no search. A round has about flowsPerRound
// flows, and each request counts as one more.
const flowsPerRound = 200

// cookieStats is what a connection knows about the flows with one cookie.
type cookieStats struct {
	flows int // about how many there are
	// written is the value of channel.writes when a bundle last had one of them.
	written uint64
}

// hiddenTable has flows of Open vSwitch itself. Only a request for their cookie, which is 0, returns them.
const hiddenTable = 254

// readByCookies returns the flows with the cookies that the connection knows. It reports false if the switch has others
// outside the tables of learned flows, or if too many have changed meanwhile.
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
	// What was written meanwhile is read again, together with the sizes of the tables.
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

// cookieRounds returns the cookies that were written at or after a value of ch.writes, and its present value.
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

// noteCookies is called before a bundle is sent, and again with its results.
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

// setCookies replaces the known cookies with those of a dump. It keeps those that were written after the dump began.
func (ch *channel) setCookies(flows []openflow.FlowEntry, learned []uint8, began uint64) {
	counts := map[uint64]int{}
	for _, f := range flows {
		if !openflow.OurCookie(f.Cookie) || !slices.Contains(learned, f.Table) {
			counts[f.Cookie]++
		}
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	maps.DeleteFunc(ch.cookies, func(value uint64, c cookieStats) bool { return counts[value] == 0 && c.written <= began })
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

// readTableSizes takes the number of flows in each table from a reply to that request. It ignores other replies.
func readTableSizes(reply []byte, sizes *[256]int) {
	const headerSize, entrySize = 16, 24
	if len(reply) < headerSize || binary.BigEndian.Uint16(reply[8:]) != multipartTableStats {
		return
	}
	for entries := reply[headerSize:]; len(entries) >= entrySize; entries = entries[entrySize:] {
		sizes[entries[0]] = int(binary.BigEndian.Uint32(entries[4:]))
	}
}
