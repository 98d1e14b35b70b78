package node

import (
	"fmt"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Dangling returns a message for each broken reference in the flows and groups among objs. A reference to a group or
// meter is broken if objs lacks that group or meter. A reference to a port is broken if the port is neither in the
// given set of ports nor a reserved OpenFlow port.
func Dangling(objs []datapath.Object, ports map[uint32]bool) []string {
	groupExists := map[uint32]bool{}
	meterExists := map[uint32]bool{}
	for _, o := range objs {
		switch t := o.(type) {
		case *openflow.Group:
			groupExists[t.ID()] = true
		case *openflow.Meter:
			meterExists[t.ID] = true
		}
	}
	var out []string
	var ids []uint32
	for _, o := range objs {
		var groups, meters []uint32
		var actions []openflow.Action
		switch t := o.(type) {
		case *openflow.Flow:
			groups = t.Groups(ids[:0])
			meters = t.Meters(nil)
			actions = t.Actions()
			if in := t.Match().Get(openflow.InPort); in.Exact() && !portExists(ports, uint32(in.Value.Lo)) {
				out = append(out, fmt.Sprintf("port %d: %s", in.Value.Lo, describe(o)))
			}
		case *openflow.Group:
			groups, meters = t.Groups(ids[:0]), t.Meters(nil)
			for _, b := range t.Buckets() {
				actions = append(actions, b.Actions...)
			}
		default:
			continue
		}
		for _, id := range groups {
			if !groupExists[id] {
				out = append(out, fmt.Sprintf("group %d: %s", id, describe(o)))
			}
		}
		for _, id := range meters {
			if !meterExists[id] {
				out = append(out, fmt.Sprintf("meter %d: %s", id, describe(o)))
			}
		}
		for _, a := range actions {
			if port, ok := portOf(a); ok && !portExists(ports, port) {
				out = append(out, fmt.Sprintf("port %d: %s", port, describe(o)))
			}
		}
	}
	return out
}

// portExists reports whether the OpenFlow port n is in ports or is a reserved port.
func portExists(ports map[uint32]bool, n uint32) bool { return n >= openflow.PortMax || ports[n] }

// portOf returns the OpenFlow port that the action a refers to. It returns false unless the action is an output, or
// sets the register that holds the output port.
func portOf(a openflow.Action) (uint32, bool) {
	switch t := a.(type) {
	case openflow.OutputAction:
		return t.Port, true
	case openflow.SetFieldAction:
		if t.Field == openflow.Reg(1) && t.Mask == openflow.Ones(32) {
			return uint32(t.Value.Lo), true
		}
	}
	return 0, false
}
