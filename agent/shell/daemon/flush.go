//go:build linux

package daemon

import (
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/modes"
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

// scanConntrack is the agent's ctscan.Scanner. With the kernel datapath, the host driver reads the zones of the switch
// too, so that ovs-vswitchd does not have to print them.
func (n *node) scanConntrack(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
	if n.sw.Features().Datapath == modes.KernelDatapath {
		n.kernel.ScanConntrack(r, visit, done)
	} else {
		ctscan.Split(n.sw.ScanConntrack, n.kernel.ScanConntrack)(r, visit, done)
	}
}
