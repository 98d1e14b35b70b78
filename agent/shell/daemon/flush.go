//go:build linux

package daemon

import (
	"towtank/datapath"
	"towtank/internal/lib/modes"
)

// hostFlushSwitch wraps a datapath.Switch so that, with the kernel datapath, the host driver flushes conntrack instead
// of OVS. ovs-vswitchd would read the whole table for each tuple, blocking its main thread, and does not flush SCTP
// entries in the kernel.
type hostFlushSwitch struct {
	datapath.Switch
	host datapath.Host
}

func (s hostFlushSwitch) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	if s.Features().Datapath == modes.KernelDatapath {
		s.host.FlushConntrack(tuples, done)
	} else {
		s.Switch.FlushConntrack(tuples, done)
	}
}
