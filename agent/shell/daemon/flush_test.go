//go:build linux

package daemon

import (
	"net/netip"
	"testing"

	"towtank/datapath"
)

type flushingSwitch struct {
	datapath.Switch
	kind   string
	tuples int
}

func (s *flushingSwitch) Features() datapath.Features { return datapath.Features{Datapath: s.kind} }

func (s *flushingSwitch) FlushConntrack(t []datapath.Tuple, done func(error)) {
	s.tuples += len(t)
	done(nil)
}

type flushingHost struct {
	datapath.Host
	tuples int
}

func (h *flushingHost) FlushConntrack(t []datapath.Tuple, done func(error)) {
	h.tuples += len(t)
	done(nil)
}

// The host flushes the kernel's conntrack. ovs-vswitchd flushes only the entries of the userspace datapath.
func TestHostFlushesKernelDatapath(t *testing.T) {
	pod := netip.MustParseAddr("10.10.1.2")
	service := netip.MustParseAddrPort("10.96.0.10:53")
	tuples := []datapath.Tuple{{Zone: 1, Proto: 6, Source: pod}, {Zone: 1, Proto: 132, Source: pod},
		{Zone: 1, Proto: 17, Frontend: service}, {Zone: 1, Proto: 132, Frontend: service}}
	for kind, want := range map[string]int{"system": 0, "netdev": 4} {
		sw := &flushingSwitch{kind: kind}
		host := &flushingHost{}
		answers := 0
		hostFlushSwitch{sw, host}.FlushConntrack(tuples, func(error) { answers++ })
		if sw.tuples != want || host.tuples != len(tuples)-want || answers != 1 {
			t.Errorf("%s: %d tuples to the switch, %d to the host, %d answers", kind, sw.tuples, host.tuples, answers)
		}
	}
}
