package ovs

import (
	"math/bits"
	"slices"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Tables is what is on a bridge besides ports.
type Tables struct {
	Flows  []*openflow.Flow
	Groups []*openflow.Group
	Meters []*openflow.Meter
	// Strange are objects with parts that this package does not know; they are somebody else's.
	Strange []error
	// Rounds are the runs of Antrea's agent of which there are flows.
	Rounds []openflow.Round
}

// Open vSwitch answers nothing else while it builds a reply, so a dump asks for about flowsPerRequest flows at a time,
// by the last bits of their cookies. It searches all flows for each request, which limits their number.
const flowsPerRequest, mostRequests = 2000, 64

// dumpTables reads all flows, groups and meters. Messages that are sent meanwhile wait for one request at most.
func (ch *channel) dumpTables(done func(Tables, error)) {
	go func() { done(ch.readTables()) }()
}

func (ch *channel) readTables() (t Tables, err error) {
	requests := []func([]byte, uint32) []byte{openflow.AppendGroupDescRequest, openflow.AppendMeterConfigRequest}
	parts := min(uint64(1)<<bits.Len64(ch.size.Load()/flowsPerRequest), mostRequests)
	for cookie := range parts {
		requests = append(requests, func(b []byte, xid uint32) []byte {
			return openflow.AppendCookieDumpRequest(b, xid, cookie, parts-1)
		})
	}
	for _, request := range requests {
		replies, err := ch.multipart(request)
		if err != nil {
			return Tables{}, err
		}
		for _, raw := range replies {
			_, m, err := openflow.Decode(raw)
			if err != nil {
				ch.close(err) // what follows cannot be trusted
				return Tables{}, err
			}
			t.add(m)
		}
	}
	ch.size.Store(uint64(len(t.Flows)))
	return t, nil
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

// multipart sends a request, and returns the messages of its reply. They are not decoded, because that would keep the
// reading goroutine from the replies behind them.
func (ch *channel) multipart(request func(b []byte, xid uint32) []byte) (replies [][]byte, err error) {
	const flagsEnd, replyMore = 12, 1 // OpenFlow 1.5, section 7.3.5
	xid, ended := ch.newXIDs(1), make(chan error, 1)
	end := func(err error) {
		ch.forget(xid)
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
	_ = ch.send(func(b []byte) ([]byte, error) { return request(b, xid), nil })
	err = <-ended
	return replies, err
}

// flush deletes the connections that the tuples select.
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
		ch.forget(first)
		if err == nil {
			err = refused
		}
		done(err)
	})
}
