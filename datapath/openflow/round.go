package openflow

import (
	"fmt"

	"towtank/datapath"
)

// A Round represents all flows that one run of Antrea's agent left on the switch, identified by their cookies. Towtank
// never installs a Round; it only deletes one when it takes over from Antrea. The deletion goes into the OpenFlow
// bundle that adds Towtank's flows, so that a packet sees either Antrea's flows or Towtank's.
//
// In Antrea's cookies, the top 16 bits are the number of the run, counted from 1. The next 8 bits are the kind of flow,
// and the upper 4 of them are 0. Then come 8 unused bits. A Round covers only the runs 1 to 255, because the cookies of
// later runs can look like Towtank's cookies.
type Round struct{ number uint8 }

// roundMask selects the cookie bits that are the same in all flows from one run of Antrea's agent (a Round).
const roundMask = 0xfffff0ff00000000

// RoundOf returns the run of Antrea's agent that installed the flow with this cookie. It returns false unless the
// cookie has Antrea's format, with a run number from 1 to 255.
func RoundOf(cookie uint64) (Round, bool) {
	r := Round{uint8(cookie >> 48)}
	return r, r.number != 0 && cookie&roundMask == r.cookie()
}

func (r Round) cookie() uint64 { return uint64(r.number) << 48 }

// Kind returns datapath.KindRound.
func (Round) Kind() datapath.Kind { return datapath.KindRound }

// Key identifies the Round by the text that String returns.
func (r Round) Key() datapath.Key { return datapath.Key{Kind: datapath.KindRound, Name: r.String()} }

// String returns "cookie=VALUE/MASK", which selects the flows from this run of Antrea's agent in ovs-ofctl del-flows.
func (r Round) String() string { return fmt.Sprintf("cookie=%#x/%#x", r.cookie(), uint64(roundMask)) }

// Has reports whether the flow with this cookie was installed by this run of Antrea's agent.
func (r Round) Has(cookie uint64) bool { return cookie&roundMask == r.cookie() }

// AppendBundleRound appends a bundle_add message that deletes all flows from one run of Antrea's agent. The message
// wraps a flow_mod that selects the flows of run r by their cookies.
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
