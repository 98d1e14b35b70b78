//go:build linux

package daemon

import (
	"errors"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// kernelFlushes is a switch whose conntrack, if it is the kernel's, is flushed by the host. ovs-vswitchd would read the
// whole table for each tuple, in its main thread, and answer nobody meanwhile.
type kernelFlushes struct {
	datapath.Switch
	host datapath.Host
}

func (s kernelFlushes) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	var ofHost, ofSwitch []datapath.Tuple
	kernel := s.Features().Datapath == "system"
	for _, t := range tuples {
		// The netlink library does not read the ports of SCTP.
		if kernel && (t.Proto != openflow.ProtoSCTP || t.Frontend.Port() == 0 && t.Backend.Port() == 0) {
			ofHost = append(ofHost, t)
		} else {
			ofSwitch = append(ofSwitch, t)
		}
	}
	switch {
	case len(ofHost) == 0:
		s.Switch.FlushConntrack(ofSwitch, done)
	case len(ofSwitch) == 0:
		s.host.FlushConntrack(ofHost, done)
	default:
		s.host.FlushConntrack(ofHost, func(first error) {
			s.Switch.FlushConntrack(ofSwitch, func(err error) { done(errors.Join(first, err)) })
		})
	}
}
