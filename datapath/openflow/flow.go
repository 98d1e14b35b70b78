package openflow

import (
	"errors"
	"fmt"
	"strconv"
	"sync"

	"towtank/datapath"
)

// DefaultPriority is the priority of a flow that does not specify one (OpenFlow OFP_DEFAULT_PRIORITY).
const DefaultPriority uint16 = 32768

// MaxTable is the highest table number for a flow. OVS reserves table 254, and 255 means all tables.
const MaxTable uint8 = 253

// Flow is an OpenFlow flow. Its identity is table, priority and match (OpenFlow's strict match).
// Flows are immutable; use NewFlow or ParseFlow.
type Flow struct {
	table       uint8
	priority    uint16
	idleTimeout uint16
	hardTimeout uint16
	cookie      uint64
	match       Match
	actions     []Action
	key, text   string
	// inlineActions and inlineFields are the initial backing arrays of actions and match.fields. They are large enough
	// for most flows, which saves two allocations.
	inlineActions [1]Action
	inlineFields  [6]FieldMatch
}

// Table returns the number of the flow's table, from 0 to 253.
func (f *Flow) Table() uint8 { return f.table }

// Priority returns the flow's priority.
func (f *Flow) Priority() uint16 { return f.priority }

// Cookie returns the flow's cookie.
func (f *Flow) Cookie() uint64 { return f.cookie }

// IdleTimeout returns the number of seconds without a packet after which the flow expires, or 0 for no timeout.
func (f *Flow) IdleTimeout() uint16 { return f.idleTimeout }

// HardTimeout returns the number of seconds after which the flow expires, or 0 for no timeout.
func (f *Flow) HardTimeout() uint16 { return f.hardTimeout }

// Match returns the conditions that a packet must meet to match the flow.
func (f *Flow) Match() Match { return f.match }

// Actions returns the flow's actions. A flow without actions drops the packet. The caller must not change the slice.
func (f *Flow) Actions() []Action { return f.actions }

// Kind returns datapath.KindFlow.
func (*Flow) Kind() datapath.Kind { return datapath.KindFlow }

// Key identifies the flow as "table=T,priority=P,match".
func (f *Flow) Key() datapath.Key { return datapath.Key{Kind: datapath.KindFlow, Name: f.key} }

// String returns the flow in ovs-ofctl's syntax: "cookie=0x…, table=T, priority=P,match actions=…".
func (f *Flow) String() string { return f.text }

// Learns reports whether the flow has a learn action.
func (f *Flow) Learns() bool {
	for _, a := range f.actions {
		if _, ok := a.(Learn); ok {
			return true
		}
	}
	return false
}

// Groups appends the IDs of the groups that the flow's actions refer to. It returns the extended slice ids.
func (f *Flow) Groups(ids []uint32) []uint32 { return usedGroups(ids, f.actions) }

// Meters appends the IDs of the meters that the flow's actions refer to. It returns the extended slice ids.
func (f *Flow) Meters(ids []uint32) []uint32 { return usedMeters(ids, f.actions) }

func usedGroups(ids []uint32, actions []Action) []uint32 {
	for _, a := range actions {
		if g, ok := a.(GroupAction); ok {
			ids = append(ids, g.ID)
		}
	}
	return ids
}

func usedMeters(ids []uint32, actions []Action) []uint32 {
	for _, a := range actions {
		switch a := a.(type) {
		case MeterAction:
			ids = append(ids, a.ID)
		case Controller:
			if a.MeterID != 0 {
				ids = append(ids, a.MeterID)
			}
		}
	}
	return ids
}

// Builder collects the match, actions and timeouts of a flow. Create it with NewFlow, and finish it with Build.
type Builder struct {
	f   *Flow
	err error
}

// NewFlow returns a Builder for a flow. Call Match and Actions to add to the flow, and Build to finish it.
func NewFlow(table uint8, priority uint16, cookie uint64) *Builder {
	f := &Flow{table: table, priority: priority, cookie: cookie}
	f.actions = f.inlineActions[:0]
	f.match.fields = f.inlineFields[:0]
	return &Builder{f: f}
}

// Match adds the given conditions to the flow's match. If a condition is invalid, Build returns the error.
func (b *Builder) Match(terms ...Term) *Builder {
	for _, t := range terms {
		if b.err == nil {
			b.err = b.f.match.add(t)
		}
	}
	return b
}

// Actions appends actions to the flow. A flow without actions drops the packet.
func (b *Builder) Actions(actions ...Action) *Builder {
	b.f.actions = append(b.f.actions, actions...)
	return b
}

// Timeouts sets the flow's idle timeout and hard timeout, in seconds. 0 means no timeout.
func (b *Builder) Timeouts(idle, hard uint16) *Builder {
	b.f.idleTimeout = idle
	b.f.hardTimeout = hard
	return b
}

// Build validates the flow and returns it. Build may be called only once. It fails if a match condition or action is
// invalid, or if the flow is too large for one dump reply. It also fails if OVS would reject the flow regardless of the
// switch's other contents. The error quotes the flow.
func (b *Builder) Build() (*Flow, error) {
	f := b.f
	if f == nil {
		return nil, errors.New("flow: Build was called twice")
	}
	b.f = nil
	scratch := scratchPool.Get().(*[]byte)
	defer scratchPool.Put(scratch)
	text, match := f.appendText((*scratch)[:0])
	if b.err == nil {
		b.err = f.check()
	}
	if b.err == nil && len(text) > maxQuotedText {
		b.err = f.checkLen()
	}
	if b.err != nil {
		if len(text) > maxQuotedText {
			return nil, fmt.Errorf("flow %s…: %w", text[:maxQuotedText], b.err)
		}
		return nil, fmt.Errorf("flow %s: %w", text, b.err)
	}
	// Append the key to the text, so that both share one allocation. match is a slice of text.
	all := strconv.AppendUint(append(text, "table="...), uint64(f.table), 10)
	all = strconv.AppendUint(append(all, ",priority="...), uint64(f.priority), 10)
	if len(match) > 0 {
		all = append(append(all, ','), match...)
	}
	*scratch = all
	both := string(all)
	f.text, f.key = both[:len(text)], both[len(text):]
	return f, nil
}

// maxQuotedText is the maximum number of bytes of a flow's text that an error quotes. Builder.Build also uses it as a
// threshold: a flow with a text of at most this length is far below the OpenFlow message size limit, so its size is not
// checked.
const maxQuotedText = 2048

// scratchPool holds temporary buffers for building the texts of flows and groups. The finished text is copied into a
// string of the exact size.
var scratchPool = sync.Pool{New: func() any { return new([]byte) }}

// Must is like Build, but panics on an error. Use it only for flows that are known to be valid.
func (b *Builder) Must() *Flow {
	f, err := b.Build()
	if err != nil {
		panic(err) // a programming error; callers with unchecked input use Build
	}
	return f
}

// appendText appends the flow in ovs-ofctl's syntax to b. flowText is the extended slice, and matchText is the subslice
// that holds the flow's match conditions.
func (f *Flow) appendText(b []byte) (flowText, matchText []byte) {
	b = appendHex(append(b, "cookie="...), Num(f.cookie))
	b = strconv.AppendUint(append(b, ", table="...), uint64(f.table), 10)
	b = append(b, ", "...)
	if f.idleTimeout != 0 {
		b = strconv.AppendUint(append(b, "idle_timeout="...), uint64(f.idleTimeout), 10)
		b = append(b, ", "...)
	}
	if f.hardTimeout != 0 {
		b = strconv.AppendUint(append(b, "hard_timeout="...), uint64(f.hardTimeout), 10)
		b = append(b, ", "...)
	}
	b = strconv.AppendUint(append(b, "priority="...), uint64(f.priority), 10)
	start := len(b)
	if len(f.match.fields) > 0 {
		b = append(b, ',')
		start++
		b = f.match.appendText(b)
	}
	matchText = b[start:]
	b = append(b, " actions="...)
	return appendActions(b, f.actions), matchText
}

func (f *Flow) check() error {
	if f.table > MaxTable {
		return fmt.Errorf("table %d: want 0 to %d (OFPBRC_EPERM)", f.table, MaxTable)
	}
	if err := f.match.check(); err != nil {
		return err
	}
	c := f.match.context()
	for i, a := range f.actions {
		if a == nil {
			return fmt.Errorf("action %d is nil", i+1)
		}
		if err := a.check(&c); err != nil {
			return err
		}
		_, first := f.actions[0].(Conjunction)
		if _, this := a.(Conjunction); this != first {
			return fmt.Errorf("%s: conjunction cannot be mixed with other actions (NXBAC_BAD_CONJUNCTION)",
				ActionText(a))
		}
		switch a := a.(type) {
		case MeterAction:
			if i > 0 {
				return fmt.Errorf("%s: meter must be the first action", ActionText(a))
			}
		case GotoAction:
			if i < len(f.actions)-1 {
				return fmt.Errorf("%s: goto_table must be the last action", ActionText(a))
			}
			if a.Table <= f.table || a.Table > MaxTable {
				return fmt.Errorf("%s: want a table after %d and up to %d (OFPBIC_BAD_TABLE_ID)", ActionText(a),
					f.table, MaxTable)
			}
		}
	}
	return nil
}
