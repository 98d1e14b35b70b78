package openflow

import "fmt"

// MaxMessage is the largest OpenFlow message in bytes: its length field has 16 bits.
const MaxMessage = 65535

// WireLen estimates the length in bytes of the OpenFlow 1.5 bundle_add message that adds the flow. The result is exact
// unless the flow has a controller or meter action.
func (f *Flow) WireLen() int {
	var match [512]byte
	n := bundleHeaderLen + 48 + len(f.match.appendWire(match[:0]))
	apply := 0
	for _, a := range f.actions {
		switch a.(type) {
		case MeterAction, GotoAction:
			n += a.wireLen()
		default:
			apply += a.wireLen()
		}
	}
	if apply > 0 {
		n += 8 + apply
	}
	return n
}

// dumpOverhead is how many bytes longer a flow is in a dump reply than in the message that adds the flow. The reply has
// an ofp_multipart_reply (16 bytes), an ofp_flow_desc (24) and statistics (56). The adding message has an
// ofp_bundle_add_msg (16) and an ofp_flow_mod (48) instead.
const dumpOverhead = 16 + 24 + 56 - bundleHeaderLen - 48

// checkLen returns an error if the flow would not fit into one reply message of a flow dump. OVS accepts some flows
// that are too large for a reply, but dumping the switch's flows then fails.
func (f *Flow) checkLen() error {
	if n := f.WireLen() + dumpOverhead; n > MaxMessage {
		return fmt.Errorf("with its %d actions a dump of it would have %d bytes, OpenFlow allows %d", len(f.actions), n,
			MaxMessage)
	}
	return nil
}

// WireLen estimates the length in bytes of the OpenFlow 1.5 bundle_add message that adds the group. The result is exact
// unless a bucket has a controller action.
func (g *Group) WireLen() int {
	n := bundleHeaderLen + 24
	for i := range g.spec.Buckets {
		k := &g.spec.Buckets[i]
		n += 8
		if g.spec.Type == GroupSelect {
			n += 8 // weight property
		}
		for _, a := range k.Actions {
			n += a.wireLen()
		}
	}
	if g.spec.SelectionMethod != "" {
		n += 40 // experimenter property with the name of the method
		for _, f := range g.spec.HashFields {
			n += 4 + fieldBytes(f)
		}
		n = pad8(n)
	}
	return n
}

// bundleHeaderLen is the length in bytes of an ofp_bundle_add_msg, without the message that it wraps.
const bundleHeaderLen = 16
