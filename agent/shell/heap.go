package shell

import (
	"net/http"
	"runtime"
	"runtime/pprof"
	"strconv"
)

// serveHeap handles GET /heap. It collects garbage, and returns a heap profile for go tool pprof. The profile is only a
// sample, so the header Live-Heap-Bytes has the exact size of the live heap.
func serveHeap(w http.ResponseWriter, _ *http.Request) {
	runtime.GC()
	runtime.GC() // The contents of a sync.Pool survive one collection.
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	w.Header().Set("Live-Heap-Bytes", strconv.FormatUint(stats.HeapAlloc, 10))
	_ = pprof.WriteHeapProfile(w) // It fails only if the client has gone.
}
