package sim

import (
	"slices"

	"towtank/datapath"
	"towtank/datapath/ctscan"
)

// scanBatchSize is small, so that scenarios have scans with several batches.
const scanBatchSize = 4

// scanConntrack is the agent's ctscan.Scanner. As on a real node, the kernel's table is read in one pass, and only the
// userspace datapath involves the switch.
func (p *proc) scanConntrack(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
	if p.node.world.usesKernelDatapath() {
		p.scanKernel(r, visit, done)
		return
	}
	ctscan.Split(ctscan.FromDumps(switchSeam{p}, hostSeam{p}), p.scanKernel)(r, visit, done)
}

func (p *proc) scanKernel(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
	n := p.node
	p.readConntrack("host", func() func() {
		entries := n.ns.DumpConntrack()
		if zones := r.SwitchZones(); len(zones) > 0 {
			entries = append(entries, n.sw.DumpConntrack(zones)...)
		}
		entries = slices.DeleteFunc(entries, func(e datapath.ConntrackEntry) bool { return !r.Selects(e) })
		var batches []ctscan.Batch
		for part := range slices.Chunk(entries, scanBatchSize) {
			var b ctscan.Batch
			for _, e := range part {
				var exits []string
				if r.NeedsExits(e) {
					exits = n.ns.Exits(e, r.Ingress)
				}
				b.Add(e, exits)
			}
			batches = append(batches, b)
		}
		return func() {
			for _, b := range batches {
				visit(b)
			}
			done(nil)
		}
	}, done)
}
