//go:build linux

package daemon

import "towtank/datapath"

// hostFlushSwitch is a switch whose conntrack, if it is the kernel's, is flushed by the host. ovs-vswitchd would read the
// whole table for each tuple, in its main thread, and answer nobody meanwhile. And it flushes no SCTP there.
type hostFlushSwitch struct {
	datapath.Switch
	host datapath.Host
}

func (s hostFlushSwitch) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	if s.Features().Datapath == "system" {
		s.host.FlushConntrack(tuples, done)
	} else {
		s.Switch.FlushConntrack(tuples, done)
	}
}
