package openflow

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
)

// Action is an OpenFlow action. Only the types in this package implement it. Actions are immutable values.
type Action interface {
	// appendText appends the canonical text.
	appendText(b []byte) []byte
	// check returns an error if the action is invalid, or if c does not meet its prerequisites.
	check(c *matchContext) error
	// appendWire appends the action's OpenFlow 1.5 encoding.
	appendWire(b []byte) []byte
	// wireLen returns the length of the action's OpenFlow 1.5 encoding, in bytes. For a Controller action with user
	// data or a meter, the length is an estimate.
	wireLen() int
}

// ActionText returns an action in the syntax of ovs-ofctl, in this package's canonical spelling.
func ActionText(a Action) string { return string(a.appendText(nil)) }

// invalidAction is the placeholder that a constructor such as Field.SetAddr returns for invalid arguments. Building a
// flow or group with this action fails with the stored error.
type invalidAction struct{ err error }

func (a invalidAction) appendText(b []byte) []byte { return append(b, "invalid"...) }
func (a invalidAction) check(*matchContext) error  { return a.err }
func (a invalidAction) wireLen() int               { return 0 }

// OutputAction sends the packet out of a port. The port may be a reserved port other than CONTROLLER, such as IN_PORT,
// NORMAL or LOCAL.
type OutputAction struct{ Port uint32 }

// Output returns an action that sends the packet out of a port. For PortController, it returns a Controller action. The
// switch ignores an output to the packet's own input port; use OutputInPort to send the packet back.
func Output(port uint32) Action {
	if port == PortController {
		return Controller{}
	}
	return OutputAction{port}
}

// OutputInPort sends the packet back out of the port it came from.
func OutputInPort() Action { return OutputAction{PortInPort} }

// Normal switches the packet as an ordinary learning switch does.
func Normal() Action { return OutputAction{PortNormal} }

func (a OutputAction) appendText(b []byte) []byte {
	if a.Port < PortMax {
		b = append(b, "output:"...)
	}
	return appendPort(b, a.Port)
}

func (a OutputAction) check(*matchContext) error {
	if a.Port == PortController {
		return errors.New("output to the controller is the action controller")
	}
	_, err := portValue(a.Port)
	return err
}

func (a OutputAction) wireLen() int { return 16 }

// OutputRegAction sends the packet out of the port whose number is in a field.
type OutputRegAction struct{ Src Range }

// OutputReg returns an action that sends the packet out of a port. The action reads the port number from the bit range
// src, for example a register.
func OutputReg(src Range) Action { return OutputRegAction{src} }

func (a OutputRegAction) appendText(b []byte) []byte {
	return a.Src.appendText(append(b, "output:"...))
}
func (a OutputRegAction) check(c *matchContext) error { return c.checkSource(a.Src) }
func (a OutputRegAction) wireLen() int                { return 24 }

// Controller is the action that sends the packet to the OpenFlow controller. If no field other than MaxLen is set, the
// action prints as CONTROLLER:N, as it does in OVS.
type Controller struct {
	MaxLen   uint16 // how many bytes of the packet to send; 0 and 65535 mean all
	Userdata []byte
	MeterID  uint32 // 0: none
	Reason   string // "" or "action", "no_match", "invalid_ttl"
	ID       uint16 // controller connection; 0: the ordinary one
}

func (a Controller) appendText(b []byte) []byte {
	n := a.MaxLen
	if n == 0 {
		n = 0xffff
	}
	reason := a.Reason != "" && a.Reason != "action"
	if len(a.Userdata) == 0 && a.MeterID == 0 && !reason && a.ID == 0 {
		return strconv.AppendUint(append(b, "CONTROLLER:"...), uint64(n), 10)
	}
	b = append(b, "controller("...)
	start := len(b)
	item := func(name string) {
		if len(b) > start {
			b = append(b, ',')
		}
		b = append(append(b, name...), '=')
	}
	if reason {
		item("reason")
		b = append(b, a.Reason...)
	}
	if n != 0xffff {
		item("max_len")
		b = strconv.AppendUint(b, uint64(n), 10)
	}
	if a.ID != 0 {
		item("id")
		b = strconv.AppendUint(b, uint64(a.ID), 10)
	}
	if len(a.Userdata) > 0 {
		item("userdata")
		for i, x := range a.Userdata {
			if i > 0 {
				b = append(b, '.')
			}
			b = append(b, hexDigits[x>>4], hexDigits[x&15])
		}
	}
	if a.MeterID != 0 {
		item("meter_id")
		b = strconv.AppendUint(b, uint64(a.MeterID), 10)
	}
	return append(b, ')')
}

func (a Controller) check(*matchContext) error {
	switch a.Reason {
	case "", "action", "no_match", "invalid_ttl":
		return nil
	}
	return fmt.Errorf("reason %q: want action, no_match or invalid_ttl", a.Reason)
}

func (a Controller) wireLen() int {
	n := 16
	if len(a.Userdata) > 0 || a.MeterID != 0 {
		n += 8 + 8 + pad8(4+len(a.Userdata))
	}
	if a.MeterID != 0 {
		n += 8
	}
	return n
}

// GroupAction sends the packet to the OpenFlow group with the given ID.
type GroupAction struct{ ID uint32 }

// ToGroup returns an action that sends the packet to the OpenFlow group with the given id.
func ToGroup(id uint32) Action { return GroupAction{id} }

func (a GroupAction) appendText(b []byte) []byte {
	return strconv.AppendUint(append(b, "group:"...), uint64(a.ID), 10)
}
func (a GroupAction) check(*matchContext) error { return checkGroupID(a.ID) }
func (a GroupAction) wireLen() int              { return 8 }

// ResubmitAction looks the packet up in a table and runs the matching flow, then continues with the next action.
type ResubmitAction struct {
	Table   uint8  // 255 means the current table
	InPort  uint32 // with SetPort: looked up as if the packet came from this port
	SetPort bool
}

// Resubmit returns an action that looks the packet up in the given table and runs the actions of the matching flow.
// Processing then continues with the action after the resubmit.
func Resubmit(table uint8) Action { return resubmits[table] }

// resubmits caches the resubmit action for each table, so that tens of thousands of flows can share a few values.
var resubmits = func() (all [256]Action) {
	for i := range all {
		all[i] = ResubmitAction{Table: uint8(i)}
	}
	return all
}()

func (a ResubmitAction) appendText(b []byte) []byte {
	if a.SetPort && a.Table == 255 {
		return appendPort(append(b, "resubmit:"...), a.InPort)
	}
	b = append(b, "resubmit("...)
	if a.SetPort {
		b = appendPort(b, a.InPort)
	}
	b = append(b, ',')
	if a.Table != 255 {
		b = strconv.AppendUint(b, uint64(a.Table), 10)
	}
	return append(b, ')')
}

func (a ResubmitAction) check(*matchContext) error {
	if !a.SetPort && a.Table == 255 {
		return errors.New("resubmit: no table and no port is given")
	}
	if a.SetPort {
		_, err := portValue(a.InPort)
		return err
	}
	return nil
}
func (a ResubmitAction) wireLen() int { return 16 }

// GotoAction is the goto_table instruction, which continues processing in a later table. It must be the last action.
type GotoAction struct{ Table uint8 }

// Goto returns the goto_table instruction, which continues processing in a later table. It must be the last action.
func Goto(table uint8) Action { return GotoAction{table} }

func (a GotoAction) appendText(b []byte) []byte {
	return strconv.AppendUint(append(b, "goto_table:"...), uint64(a.Table), 10)
}
func (a GotoAction) check(*matchContext) error { return nil }
func (a GotoAction) wireLen() int              { return 8 }

// SetFieldAction is the set_field action. It writes Value to Field, but changes only the bits that are set in Mask.
type SetFieldAction struct {
	Field       Field
	Value, Mask Value
}

// Set returns an action that sets the whole field to n.
func (f Field) Set(n uint64) Action { return f.SetMasked(Num(n), Ones(f.Bits())) }

// SetMasked returns an action that writes the value v to the field, but changes only the bits that are set in the mask.
// For VLANVID, it also adds the "tag present" bit to the value.
func (f Field) SetMasked(v, mask Value) Action {
	if f == VLANVID {
		v = v.Or(Num(0x1000))
	}
	return SetFieldAction{f, v, mask}
}

// SetAddr returns an action that writes the given IP address to an address field or a register. The field must be as
// wide as the address.
func (f Field) SetAddr(a netip.Addr) Action {
	if !addrFits(f, a) {
		return invalidAction{fmt.Errorf("set %s: address %s is not of the field's width of %d bits", f, a, f.Bits())}
	}
	return SetFieldAction{f, AddrValue(a), Ones(f.Bits())}
}

// SetMAC returns an action that sets a 48-bit field to the Ethernet address m.
func (f Field) SetMAC(m MAC) Action {
	if f.Bits() != 48 {
		return invalidAction{fmt.Errorf("set %s: %s is an Ethernet address, the field has %d bits", f, m, f.Bits())}
	}
	return SetFieldAction{f, MACValue(m), Ones(48)}
}

// Set returns an action that sets the bits of the range to n, which must fit into the range.
func (r Range) Set(n uint64) Action { return r.SetValue(Num(n)) }

// SetValue returns an action that writes the value v to the bits of the range. The value must fit into the range.
func (r Range) SetValue(v Value) Action {
	if err := r.check(); err != nil {
		return invalidAction{err}
	}
	if v.Len() > int(r.Bits()) {
		return invalidAction{fmt.Errorf("set %s: %s does not fit into %d bits", r, appendHex(nil, v), r.Bits())}
	}
	return r.Field.SetMasked(v.Shl(uint(r.Lo)), r.Mask())
}

func (a SetFieldAction) appendText(b []byte) []byte {
	b = appendValue(append(b, "set_field:"...), a.Field, a.Value, a.Mask)
	return append(append(b, "->"...), fields[a.Field].name...)
}

func (a SetFieldAction) check(c *matchContext) error {
	if a.Field == FieldNone || a.Field >= numFields {
		return errors.New("set_field: no such field")
	}
	info := &fields[a.Field]
	width := info.bits
	if a.Field == VLANVID {
		width++
		if a.Value.Lo&0x1000 == 0 || (a.Mask != Ones(12) && a.Mask != Ones(13)) {
			return fmt.Errorf("%s: want a whole VLAN id with bit 0x1000 set (OFPBAC_BAD_SET_ARGUMENT)", ActionText(a))
		}
	}
	switch {
	case info.readOnly:
		return fmt.Errorf("%s: %s is read-only", ActionText(a), a.Field)
	case a.Value.Len() > int(width) || a.Mask.Len() > int(width):
		return fmt.Errorf("%s: value or mask does not fit into %d bits", ActionText(a), width)
	case a.Mask.IsZero():
		return fmt.Errorf("%s: the mask is empty", ActionText(a))
	case a.Field != VLANVID && !a.Value.AndNot(a.Mask).IsZero():
		return fmt.Errorf("%s: the value has bits outside the mask (OFPBMC_BAD_WILDCARDS)", ActionText(a))
	}
	if !c.canSet(a.Field) {
		return c.setError(a.Field, a)
	}
	return nil
}

func (a SetFieldAction) wireLen() int {
	n := fieldBytes(a.Field)
	if a.Mask != Ones(a.Field.Bits()) && a.Field != VLANVID {
		n *= 2
	}
	return pad8(4 + 4 + n)
}

// MoveAction copies bits from one field to another.
type MoveAction struct{ Src, Dst Range }

// Move returns an action that copies the bits of src to dst. Both ranges must have the same width.
func Move(src, dst Range) Action { return MoveAction{src, dst} }

func (a MoveAction) appendText(b []byte) []byte {
	b = a.Src.appendText(append(b, "move:"...))
	return a.Dst.appendText(append(b, "->"...))
}

func (a MoveAction) check(c *matchContext) error {
	if err := c.checkSource(a.Src); err != nil {
		return err
	}
	if err := a.Dst.check(); err != nil {
		return err
	}
	if a.Src.Bits() != a.Dst.Bits() {
		return fmt.Errorf("%s: the source has %d bits, the destination %d", ActionText(a), a.Src.Bits(), a.Dst.Bits())
	}
	if fields[a.Dst.Field].readOnly {
		return fmt.Errorf("%s: %s is read-only", ActionText(a), a.Dst.Field)
	}
	if !c.canSet(a.Dst.Field) {
		return c.setError(a.Dst.Field, a)
	}
	return nil
}
func (a MoveAction) wireLen() int { return 24 }

// DecTTLAction decrements the TTL or hop limit, and drops the packet if it reaches 0.
type DecTTLAction struct{}

// DecTTL returns an action that decrements the TTL or hop limit. A packet whose TTL was 1 or 0 is dropped.
func DecTTL() Action { return DecTTLAction{} }

func (a DecTTLAction) appendText(b []byte) []byte  { return append(b, "dec_ttl"...) }
func (a DecTTLAction) check(c *matchContext) error { return c.require(preIP, "dec_ttl") }
func (a DecTTLAction) wireLen() int                { return 8 }

// MeterAction passes the packet through a meter; it must be the first action of a flow.
type MeterAction struct{ ID uint32 }

// ToMeter returns an action that passes the packet through the meter with the given ID. It must be the first action of
// a flow.
func ToMeter(id uint32) Action { return MeterAction{id} }

func (a MeterAction) appendText(b []byte) []byte {
	return strconv.AppendUint(append(b, "meter:"...), uint64(a.ID), 10)
}
func (a MeterAction) check(*matchContext) error { return checkMeterID(a.ID) }
func (a MeterAction) wireLen() int              { return 8 }

// maxTags is how many VLAN tags OVS handles (FLOW_MAX_VLAN_HEADERS).
const maxTags = 2

// PushVLANAction adds an 802.1Q tag with VLAN ID 0. Builder.Build rejects a flow that would give a packet more than two
// tags, counting a tag that the flow's match requires.
type PushVLANAction struct{}

// PushVLAN adds an 802.1Q tag with VLAN id 0.
func PushVLAN() Action { return PushVLANAction{} }

func (a PushVLANAction) appendText(b []byte) []byte { return append(b, "push_vlan:0x8100"...) }
func (a PushVLANAction) check(c *matchContext) error {
	if c.tags == maxTags && !c.inBucket {
		return fmt.Errorf("push_vlan: a third tag (OFPBAC_BAD_TAG)")
	}
	c.tags++
	return nil
}
func (a PushVLANAction) wireLen() int { return 8 }

// PopVLANAction removes the outermost VLAN tag.
type PopVLANAction struct{}

// PopVLAN returns an action that removes the outermost VLAN tag.
func PopVLAN() Action { return PopVLANAction{} }

func (a PopVLANAction) appendText(b []byte) []byte { return append(b, "pop_vlan"...) }
func (a PopVLANAction) check(c *matchContext) error {
	if err := c.require(preVLAN, "pop_vlan"); err != nil {
		return err
	}
	c.tags--
	return nil
}
func (a PopVLANAction) wireLen() int { return 8 }

// CTClearAction is the ct_clear action, which clears the packet's connection tracking fields.
type CTClearAction struct{}

// CTClear returns an action that clears ct_state, ct_mark and the other fields that a ct action set on the packet.
func CTClear() Action { return CTClearAction{} }

func (a CTClearAction) appendText(b []byte) []byte { return append(b, "ct_clear"...) }
func (a CTClearAction) check(*matchContext) error  { return nil }
func (a CTClearAction) wireLen() int               { return 16 }

func (c *matchContext) require(p prereq, what string) error {
	if c.allows(p) {
		return nil
	}
	return fmt.Errorf("%s: needs a match on %s (OFPBAC_MATCH_INCONSISTENT)", what, prereqNames[p])
}

func (c *matchContext) checkSource(r Range) error {
	if err := r.check(); err != nil {
		return err
	}
	if c.allows(fields[r.Field].pre) {
		return nil
	}
	return c.require(fields[r.Field].pre, r.String())
}

// canSet reports whether an action may set the field f in the context c. That is the case if both of these hold:
//   - The flow's match meets the field's prerequisites.
//   - The action is inside ct(exec) if the field is ct_mark or ct_label, and outside ct(exec) for any other field.
//
// canSet does not check whether the field is read-only. It runs very often, so it leaves building the error text to
// setError.
func (c *matchContext) canSet(f Field) bool {
	return fields[f].ctField == c.inCT && c.allows(fields[f].pre)
}

// setError returns an error that explains why the given action may not set the field f. Call it only after canSet has
// returned false.
func (c *matchContext) setError(f Field, a Action) error {
	switch {
	case fields[f].ctField && !c.inCT:
		return fmt.Errorf(
			"%s: connection tracking fields are set inside ct(commit,exec(…)) only (OFPBAC_BAD_SET_ARGUMENT)",
			ActionText(a))
	case !fields[f].ctField && c.inCT:
		return fmt.Errorf("%s: ct(exec(…)) sets ct_mark and ct_label only", ActionText(a))
	}
	return c.require(fields[f].pre, ActionText(a))
}

func checkGroupID(id uint32) error {
	if id > 0xffffff00 {
		return fmt.Errorf("group %d: want 0 to 4294967040 (OpenFlow OFPG_MAX)", id)
	}
	return nil
}

func checkMeterID(id uint32) error {
	if id == 0 || id > 0xffff0000 {
		return fmt.Errorf("meter %d: want 1 to 4294901760 (OpenFlow OFPM_MAX)", id)
	}
	return nil
}

func pad8(n int) int { return (n + 7) &^ 7 }

// fieldBytes returns the length of a value of the field f on the wire, in bytes.
func fieldBytes(f Field) int { return int(f.Bits()+7) / 8 }

func appendActions(b []byte, actions []Action) []byte {
	if len(actions) == 0 {
		return append(b, "drop"...)
	}
	for i, a := range actions {
		if i > 0 {
			b = append(b, ',')
		}
		b = a.appendText(b)
	}
	return b
}

// ActionsText returns a list of actions in the syntax of ovs-ofctl, separated by commas. For an empty list, it returns
// "drop".
func ActionsText(actions []Action) string { return string(appendActions(nil, actions)) }
