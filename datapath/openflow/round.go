package openflow

import (
	"fmt"

	"towtank/datapath"
)

// Round stands for all flows that one run of Antrea's agent has left, whatever they match and do. It is there to be
// deleted: in the bundle that makes our own flows, so that packets meet the ones or the others.
//
// In Antrea's cookies the uppermost 16 bits are the number of the run, counted from 1. Then come 8 bits for the kind of
// flow, of which the upper 4 are 0, and 8 unused ones. From run 256 on such a cookie looks like one of ours.
type Round struct{ number uint8 }

// roundMask are the bits of a cookie that tell a Round.
const roundMask = 0xfffff0ff00000000

// RoundOf returns the run of Antrea's agent that a flow with the cookie is of, false if it is of none.
func RoundOf(cookie uint64) (Round, bool) {
	r := Round{uint8(cookie >> 48)}
	return r, r.number != 0 && cookie&roundMask == r.cookie()
}

func (r Round) cookie() uint64 { return uint64(r.number) << 48 }

// Kind returns datapath.KindRound.
func (Round) Kind() datapath.Kind { return datapath.KindRound }

// Key is the text.
func (r Round) Key() datapath.Key { return datapath.Key{Kind: datapath.KindRound, Name: r.String()} }

// String returns what selects the flows in ovs-ofctl del-flows.
func (r Round) String() string { return fmt.Sprintf("cookie=%#x/%#x", r.cookie(), uint64(roundMask)) }

// Has reports whether a flow with the cookie is one of them.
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
