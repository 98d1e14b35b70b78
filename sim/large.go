package sim

import (
	"time"

	"towtank/agent/boundary"
)

// maxSmallClusterNodes is the largest number of nodes that is simulated in full. With more nodes, the simulator takes
// the shortcuts that the package comment lists under "Large clusters".
const maxSmallClusterNodes = 32

func (w *World) isLarge() bool { return len(w.nodeOrder) > maxSmallClusterNodes }

// slicesBatch is how long a large cluster gathers changes of Pods before it writes EndpointSlices, as
// kube-controller-manager does with --endpointslice-updates-batch-period. Each write of a slice wakes every agent.
const slicesBatch = 100 * time.Millisecond

// sliceBatching holds the state with which World.postponeSlices batches EndpointSlice updates in a large cluster.
type sliceBatching struct {
	kubeletWrites bool // set while a kubelet is writing to the API
	timerRuns     bool
}

// postponeSlices may delay an update of EndpointSlices by up to slicesBatch, and returns true if it does. It then calls
// updateSlices at the end of the delay. Only an update that a kubelet causes in a large cluster is delayed, so that a
// test sees the effect of its own write at once.
func (w *World) postponeSlices(updateSlices func()) bool {
	b := &w.batching
	if !w.isLarge() || !b.kubeletWrites {
		return false
	}
	if !b.timerRuns {
		b.timerRuns = true
		w.queue.After(slicesBatch, boundary.Work, "controllers", "slices", func() {
			b.timerRuns = false
			updateSlices()
		})
	}
	return true
}
