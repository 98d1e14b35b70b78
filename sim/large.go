package sim

import (
	"time"

	"towtank/agent/boundary"
)

// fewNodes is the size of the largest cluster that takes none of the shortcuts in docs/reference/simulator.md.
const fewNodes = 32

func (w *World) isLarge() bool { return len(w.nodeOrder) > fewNodes }

// slicesBatch is how long a large cluster gathers changes of Pods before it writes EndpointSlices, as
// kube-controller-manager does with --endpointslice-updates-batch-period. Each write of a slice wakes every agent.
const slicesBatch = 100 * time.Millisecond

func (w *World) postponeSlices(sync func()) bool {
	if w.isLarge() {
		w.queue.After(slicesBatch, boundary.Work, "controllers", "slices", sync)
	}
	return w.isLarge()
}
