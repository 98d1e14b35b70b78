package ovs

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Tables holds the flows, groups and meters of a bridge.
type Tables struct {
	Flows  []*openflow.Flow
	Groups []*openflow.Group
	Meters []*openflow.Meter
	// Strange holds an error for each flow or group that could not be decoded. Such objects belong to other programs.
	Strange []error
	// Rounds lists the runs of Antrea's agent that have left flows on the bridge.
	Rounds []openflow.Round
}

// These constants limit how searchFlows splits a dump of all flows. Open vSwitch handles no other request while it
// builds a reply, so each request selects about flowsPerRequest flows by the low bits of their cookies. Each request
// makes the switch scan all flows, so a dump has at most maxSearchRequests requests.
const flowsPerRequest, maxSearchRequests = 2000, 64

// These constants control how auditTables reads OpenFlow groups. A request can select one group or all groups, but no
// other subset. If more than maxGroupsInOneDump groups are known, auditTables requests them by id, groupsPerRound at a
// time. Such a dump misses a new group of another program unless a flow uses that group.
const maxGroupsInOneDump, groupsPerRound = 1000, 50

// request is a function that encodes an OpenFlow multipart request with the transaction id xid, and appends it to the
// buffer b.
type request = func(b []byte, xid uint32) []byte

// dumpTables reads all flows, groups and meters on a new goroutine, and passes them to the callback done.
func (ch *channel) dumpTables(done func(Tables, error)) {
	go func() { done(ch.readTables(false, nil)) }()
}

// auditTables reads the flows, groups and meters like dumpTables. On a large switch it uses requests that the switch
// can answer faster, so that other messages are delayed less. The result may omit Towtank's flows in learnedTables,
// which hold learned flows.
func (ch *channel) auditTables(learnedTables []uint8, done func(Tables, error)) {
	go func() { done(ch.readTables(true, learnedTables)) }()
}

func (ch *channel) readTables(audit bool, learned []uint8) (t Tables, err error) {
	ch.mu.Lock()
	began := ch.writes
	ch.mu.Unlock()
	var flows []openflow.FlowEntry
	var complete bool
	if audit && ch.flowCount.Load() >= flowsPerRequest {
		flows, complete, err = ch.readByCookies(learned)
	}
	if err == nil && !complete {
		flows, err = ch.searchFlows()
	}
	if err != nil {
		return Tables{}, err
	}
	if audit {
		ch.setCookies(flows, learned, began)
	}
	t.add(openflow.FlowStats{Flows: flows})
	known := ch.knownGroups(t.Flows)
	rounds := [][]request{{openflow.AppendGroupDescRequest}}
	if len(known) > maxGroupsInOneDump && audit {
		var requests []request
		for _, id := range known {
			requests = append(requests, func(b []byte, xid uint32) []byte {
				return openflow.AppendOneGroupRequest(b, xid, id)
			})
		}
		rounds = slices.Collect(slices.Chunk(requests, groupsPerRound))
	}
	for _, requests := range append(rounds, []request{openflow.AppendMeterConfigRequest}) {
		if err := ch.exchange(requests, func(_ []byte, m openflow.Message) { t.add(m) }); err != nil {
			return Tables{}, err
		}
	}
	ch.addGroups(t.Groups)
	return t, nil
}

// searchFlows reads all flows from the switch. On a large switch it splits the dump by the low bits of the cookies.
func (ch *channel) searchFlows() (flows []openflow.FlowEntry, err error) {
	parts := min(uint64(1)<<bits.Len64(ch.flowCount.Load()/flowsPerRequest), maxSearchRequests)
	for cookie := range parts {
		part := func(b []byte, xid uint32) []byte { return openflow.AppendCookieDumpRequest(b, xid, cookie, parts-1) }
		err := ch.exchange([]request{part}, func(_ []byte, m openflow.Message) {
			stats, _ := m.(openflow.FlowStats)
			flows = append(flows, stats.Flows...)
		})
		if err != nil {
			return nil, err
		}
	}
	ch.flowCount.Store(uint64(len(flows)))
	return flows, nil
}

// exchange sends the multipart requests together, and waits for all replies. It then calls the function visit with each
// reply message, in both raw and decoded form.
func (ch *channel) exchange(requests []request, visit func(raw []byte, m openflow.Message)) error {
	replies, err := ch.multipart(requests...)
	if err != nil {
		return err
	}
	messages := make([]openflow.Message, len(replies))
	for i, raw := range replies {
		if _, messages[i], err = openflow.Decode(raw); err != nil {
			ch.close(err) // later messages cannot be trusted
			return err
		}
	}
	if ch.onDumped != nil {
		if err := ch.onDumped(messages); err != nil {
			return err
		}
	}
	for i, m := range messages {
		visit(replies[i], m)
	}
	return nil
}

// knownGroups returns the sorted ids of the groups that are expected on the switch. These are the groups that this
// connection has dumped or written, and the groups that the given flows use. It returns nil if the connection has
// recorded no groups, as is the case before the first dump.
func (ch *channel) knownGroups(flows []*openflow.Flow) []uint32 {
	ch.mu.Lock()
	ids := slices.Collect(maps.Keys(ch.groups))
	ch.mu.Unlock()
	if len(ids) == 0 {
		return nil
	}
	for _, f := range flows {
		ids = f.Groups(ids)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (ch *channel) addGroups(groups []*openflow.Group) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.groups == nil {
		ch.groups = map[uint32]bool{}
	}
	for _, g := range groups {
		ch.groups[g.ID()] = true
	}
}

// noteGroups keeps ch.groups, the set of known group ids, up to date for a bundle. It adds the groups that the ops
// create or update, and removes the groups whose deletion succeeded. It is called twice: with nil results before the
// bundle is sent, and with the results afterwards.
func (ch *channel) noteGroups(ops []datapath.Op, results []datapath.OpResult) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for i, op := range ops {
		if g, is := op.New.(*openflow.Group); is && ch.groups != nil {
			ch.groups[g.ID()] = true
		} else if g, is := op.Old.(*openflow.Group); is && results != nil && results[i].Outcome == datapath.Done {
			delete(ch.groups, g.ID())
		}
	}
}

func (t *Tables) add(m openflow.Message) {
	switch m := m.(type) {
	case openflow.FlowStats:
		for _, f := range m.Flows {
			if r, is := openflow.RoundOf(f.Cookie); is && !slices.Contains(t.Rounds, r) {
				t.Rounds = append(t.Rounds, r)
			}
			if f.Err != nil {
				t.Strange = append(t.Strange, f.Err)
			} else {
				t.Flows = append(t.Flows, f.Flow)
			}
		}
	case openflow.GroupDesc:
		for _, g := range m.Groups {
			if g.Err != nil {
				t.Strange = append(t.Strange, g.Err)
			} else {
				t.Groups = append(t.Groups, g.Group)
			}
		}
	case openflow.MeterConfig:
		t.Meters = append(t.Meters, m.Meters...)
	}
}

// multipart sends the given multipart requests, and waits for all parts of their replies. It returns the parts
// undecoded, because decoding on the reading goroutine would delay other replies.
func (ch *channel) multipart(requests ...request) (replies [][]byte, err error) {
	const flagsEnd, replyMore = 12, 1 // OpenFlow 1.5, section 7.3.5
	first := ch.newXIDs(len(requests))
	ended := make(chan error, len(requests))
	for i := range requests {
		xid := first + uint32(i)
		end := func(err error) {
			ch.unregister(xid)
			ended <- err
		}
		ch.collect(xid, func(raw []byte) {
			replies = append(replies, raw)
			if len(raw) < flagsEnd || raw[flagsEnd-1]&replyMore == 0 {
				end(nil)
			}
		})
		ch.wait(xid, func(m openflow.Message, err error) {
			if refused, is := m.(*openflow.Error); is {
				err = refused
			}
			if err != nil {
				end(err)
			}
		})
	}
	_ = ch.send(func(b []byte) ([]byte, error) {
		for i, request := range requests {
			b = request(b, first+uint32(i))
		}
		return b, nil
	})
	for range requests {
		err = cmp.Or(err, <-ended)
	}
	return replies, err
}

// flush deletes the conntrack entries that the tuples select, and then calls done.
func (ch *channel) flush(tuples []datapath.Tuple, done func(error)) {
	var refused error
	first := ch.newBatch(len(tuples), func(_ int, e *openflow.Error) { refused = e })
	_ = ch.send(func(b []byte) ([]byte, error) {
		for i, t := range tuples {
			orig := openflow.CTTuple{Dst: t.Frontend}
			if t.Source.IsValid() {
				orig.Src = addrPort(t.Source)
			}
			reply := openflow.CTTuple{Src: t.Backend}
			if t.As.IsValid() {
				reply.Dst = addrPort(t.As)
			}
			b = openflow.AppendCTFlush(b, first+uint32(i), t.Zone, t.Proto, orig, reply)
		}
		return b, nil
	})
	ch.barrier(func(err error) {
		ch.unregister(first)
		if err == nil {
			err = refused
		}
		done(err)
	})
}
