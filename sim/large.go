package sim

import (
	"time"

	"towtank/agent/boundary"
)

// maxSmallClusterNodes is the size of the largest cluster that takes none of the shortcuts in
// docs/reference/simulator.md.
const maxSmallClusterNodes = 32

func (w *World) isLarge() bool { return len(w.nodeOrder) > maxSmallClusterNodes }

// slicesBatch is how long a large cluster gathers changes of Pods before it writes EndpointSlices, as
// kube-controller-manager does with --endpointslice-updates-batch-period. Each write of a slice wakes every agent.
const slicesBatch = 100 * time.Millisecond

// sliceBatching is the state of postponeSlices.
type sliceBatching struct {
	kubeletWrites bool // set while a kubelet is writing to the API
	timerRuns     bool
}

// postponeSlices schedules sync, the update of EndpointSlices, for the end of the current batch, and reports whether it
// did. It only does so for a kubelet's write in a large cluster, so that a scenario or a test sees the effect of its
// own write at once.
func (w *World) postponeSlices(sync func()) bool {
	b := &w.batching
	if !w.isLarge() || !b.kubeletWrites {
		return false
	}
	if !b.timerRuns {
		b.timerRuns = true
		w.queue.After(slicesBatch, boundary.Work, "controllers", "slices", func() {
			b.timerRuns = false
			sync()
		})
	}
	return true
}
