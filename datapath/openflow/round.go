package openflow

import (
	"fmt"

	"towtank/datapath"
)

// Round represents all flows that one run of Antrea's agent left on the switch, identified by their cookies. It exists
// only to be deleted. The deletion goes into the bundle that adds Towtank's flows, so that a packet sees either
// Antrea's flows or Towtank's.
//
// In Antrea's cookies, the top 16 bits are the number of the run, counted from 1. They are followed by 8 bits for the
// kind of flow, of which the upper 4 are 0, and by 8 unused bits. From run 256 on, such a cookie looks like a Towtank
// cookie.
type Round struct{ number uint8 }

// roundMask selects the cookie bits that are the same in all flows of a Round.
const roundMask = 0xfffff0ff00000000

// RoundOf returns the Round that a flow with this cookie belongs to. It returns false unless the cookie has Antrea's
// format, with a run number from 1 to 255.
func RoundOf(cookie uint64) (Round, bool) {
	r := Round{uint8(cookie >> 48)}
	return r, r.number != 0 && cookie&roundMask == r.cookie()
}

func (r Round) cookie() uint64 { return uint64(r.number) << 48 }

// Kind returns datapath.KindRound.
func (Round) Kind() datapath.Kind { return datapath.KindRound }

// Key identifies the Round by the text that String returns.
func (r Round) Key() datapath.Key { return datapath.Key{Kind: datapath.KindRound, Name: r.String()} }

// String returns the cookie and mask that select the Round's flows in ovs-ofctl del-flows.
func (r Round) String() string { return fmt.Sprintf("cookie=%#x/%#x", r.cookie(), uint64(roundMask)) }

// Has reports whether a flow with this cookie belongs to the Round.
func (r Round) Has(cookie uint64) bool { return cookie&roundMask == r.cookie() }

// AppendBundleRound appends the flow_mod that deletes all flows of a Round as part of a bundle.
func AppendBundleRound(b []byte, xid, bundle uint32, r Round) ([]byte, error) {
	const deleteAll = 3
	outer := len(b)
	b = appendBundleAddHeader(b, xid, bundle)
	start := len(b)
	b = be.AppendUint64(be.AppendUint64(appendHeader(b, TypeFlowMod, xid), r.cookie()), roundMask)
	b = append(b, allTables, deleteAll, 0, 0, 0, 0, 0, 0)
	for _, n := range [...]uint32{noBuffer, anyPort, anyGroup} {
		b = be.AppendUint32(b, n)
	}
	b = Match{}.appendWire(append(b, 0, 0, 0, 0))
	return finish(putLength(b, start), outer)
}
