package openflow

import (
	"errors"
	"fmt"
	"strconv"
)

// Learn is the OVS learn action, which adds or refreshes a flow in the table Table. The field Specs defines how the
// match and the actions of that learned flow are derived from the current packet.
type Learn struct {
	Table          uint8
	Priority       uint16
	IdleTimeout    uint16 // seconds without a packet, 0: none
	HardTimeout    uint16 // seconds, 0: none
	FinIdleTimeout uint16 // seconds; applies once a FIN or RST was seen; 0: none
	FinHardTimeout uint16
	Cookie         uint64
	// delete the learned flows when the last flow that learns into this table with this cookie is deleted
	DeleteLearned bool
	Specs         []LearnSpec
}

// LearnKind selects whether a LearnSpec adds a match, a load action or an output action to the learned flow.
type LearnKind uint8

// The kinds of LearnSpec.
const (
	LearnKindMatch  LearnKind = iota // the learned flow matches Dst with the source
	LearnKindLoad                    // the learned flow sets Dst to the source
	LearnKindOutput                  // the learned flow outputs to the port in the source
)

// LearnSpec defines one match condition or action of the flow that a learn action creates. The value to match, load or
// output comes from the bit range Src of the current packet. If Src.Field is FieldNone, the constant Value is used
// instead.
type LearnSpec struct {
	Kind  LearnKind
	Dst   Range
	Src   Range
	Value Value
}

// LearnMatch returns a match condition for a learn action. The learned flow matches packets whose field f has the same
// value as in the current packet.
func LearnMatch(f Field) LearnSpec { return LearnSpec{Dst: f.All(), Src: f.All()} }

// LearnMatchFrom returns a match condition for a learn action. The learned flow matches packets whose bit range dst has
// the value that the bit range src has in the current packet.
func LearnMatchFrom(dst, src Range) LearnSpec { return LearnSpec{Dst: dst, Src: src} }

// LearnMatchValue returns a match condition for a learn action. The learned flow matches packets whose bit range dst
// equals the constant n.
func LearnMatchValue(dst Range, n uint64) LearnSpec { return LearnSpec{Dst: dst, Value: Num(n)} }

// LearnLoad returns a load action for the flow that a learn action creates. The load action sets the bit range dst to
// the constant n.
func LearnLoad(dst Range, n uint64) LearnSpec {
	return LearnSpec{Kind: LearnKindLoad, Dst: dst, Value: Num(n)}
}

// LearnLoadFrom returns a load action for the flow that a learn action creates. The load action sets the bit range dst
// to the value that the bit range src has in the current packet.
func LearnLoadFrom(dst, src Range) LearnSpec {
	return LearnSpec{Kind: LearnKindLoad, Dst: dst, Src: src}
}

func (s LearnSpec) appendText(b []byte) []byte {
	imm := s.Src.Field == FieldNone
	switch {
	case s.Kind == LearnKindOutput:
		return s.Src.appendText(append(b, "output:"...))
	case s.Kind == LearnKindLoad:
		b = append(b, "load:"...)
		if imm {
			b = appendAltHex(b, s.Value)
		} else {
			b = s.Src.appendText(b)
		}
		return s.Dst.appendText(append(b, "->"...))
	case !imm && s.Src == s.Dst:
		return s.Dst.appendText(b)
	case !imm:
		return s.Src.appendText(append(s.Dst.appendText(b), '='))
	case s.Dst == s.Dst.Field.All():
		b = append(append(b, fields[s.Dst.Field].name...), '=')
		return appendValue(b, s.Dst.Field, s.Value, Ones(s.Dst.Field.Bits()))
	}
	return appendAltHex(append(s.Dst.appendText(b), '='), s.Value)
}

func (a Learn) appendText(b []byte) []byte {
	num := func(name string, n uint64) {
		if n != 0 {
			b = strconv.AppendUint(append(b, name...), n, 10)
		}
	}
	b = strconv.AppendUint(append(b, "learn(table="...), uint64(a.Table), 10)
	num(",idle_timeout=", uint64(a.IdleTimeout))
	num(",hard_timeout=", uint64(a.HardTimeout))
	num(",fin_idle_timeout=", uint64(a.FinIdleTimeout))
	num(",fin_hard_timeout=", uint64(a.FinHardTimeout))
	if a.Priority != DefaultPriority {
		b = strconv.AppendUint(append(b, ",priority="...), uint64(a.Priority), 10)
	}
	if a.DeleteLearned {
		b = append(b, ",delete_learned"...)
	}
	if a.Cookie != 0 {
		b = appendHex(append(b, ",cookie="...), Num(a.Cookie))
	}
	for _, s := range a.Specs {
		b = s.appendText(append(b, ','))
	}
	return append(b, ')')
}

// check validates the learn action as OVS does. The context c describes the match of the flow that contains the action.
// For each LearnSpec, check verifies two things:
//   - The containing flow's match meets the prerequisites of the source field.
//   - The conditions that earlier LearnSpecs add to the learned flow meet the prerequisites of the destination field.
func (a Learn) check(c *matchContext) error {
	if a.Table >= 254 {
		return fmt.Errorf("learn: table %d: want 0 to 253", a.Table)
	}
	learned := matchContext{icmpType: -1, icmpCode: -1}
	for _, s := range a.Specs {
		if err := s.check(c, &learned); err != nil {
			return fmt.Errorf("learn: %w", err)
		}
	}
	return nil
}

func (s LearnSpec) check(c, learned *matchContext) error {
	text := func() string { return string(s.appendText(nil)) }
	imm := s.Src.Field == FieldNone
	if s.Kind > LearnKindOutput {
		return errors.New("no such kind of specification")
	}
	if !imm {
		if err := c.checkSource(s.Src); err != nil {
			return err
		}
	}
	if s.Kind == LearnKindOutput {
		if imm {
			return errors.New("output: no source is given")
		}
		return nil
	}
	if err := s.Dst.check(); err != nil {
		return err
	}
	if !imm && s.Src.Bits() != s.Dst.Bits() {
		return fmt.Errorf("%s: the source has %d bits, the destination %d", text(), s.Src.Bits(), s.Dst.Bits())
	}
	if imm && s.Value.Len() > int(s.Dst.Bits()) {
		return fmt.Errorf("%s: the value does not fit into %d bits", text(), s.Dst.Bits())
	}
	if err := learned.require(fields[s.Dst.Field].pre, text()); err != nil {
		return err
	}
	if s.Kind == LearnKindLoad {
		switch info := &fields[s.Dst.Field]; {
		case info.readOnly:
			return fmt.Errorf("%s: %s is read-only", text(), s.Dst.Field)
		case info.ctField:
			return fmt.Errorf("%s: connection tracking fields are set inside ct(commit,exec(…)) only", text())
		}
		return nil
	}
	if imm && s.Dst == s.Dst.Field.All() {
		switch s.Dst.Field {
		case EthType:
			learned.eth = uint16(s.Value.Lo)
		case IPProto:
			learned.proto = uint8(s.Value.Lo)
		case ICMPv6Type:
			learned.icmpType = int(s.Value.Lo)
		case ICMPv6Code:
			learned.icmpCode = int(s.Value.Lo)
		case CTState:
			learned.ctState = uint32(s.Value.Lo)
		}
	}
	return nil
}

func (a Learn) wireLen() int {
	n := 32
	for _, s := range a.Specs {
		n += 2
		if s.Src.Field == FieldNone {
			n += int(s.Dst.Bits()+15) / 16 * 2
		} else {
			n += 6
		}
		if s.Kind != LearnKindOutput {
			n += 6
		}
	}
	return pad8(n)
}
