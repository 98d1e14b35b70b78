package sim

import (
	"fmt"
	"time"

	"towtank/agent/boundary"
)

// This file lets a World play a slow machine, on which writes and reads take Options.Slowdown times as long. Starting a
// process, a CNI call or a watch takes time too, which it otherwise does not. Timers and the network keep their speed.

const (
	// startLatency is how long an idle machine needs to start a process or its watches.
	startLatency = 50 * time.Millisecond
	// checkLatency is how long an idle machine needs to find out that no work is in progress.
	checkLatency = 2 * time.Millisecond
	// maxWorkWait limits AwaitWork.
	maxWorkWait = time.Minute
)

func (w *World) isSlow() bool { return w.opts.Slowdown > 1 }

// beginWork returns how long this machine needs for work that an idle machine does in the given time. On a slow
// machine, AwaitWork waits for that work.
func (w *World) beginWork(latency time.Duration) time.Duration {
	if !w.isSlow() {
		return latency
	}
	latency *= time.Duration(w.opts.Slowdown)
	w.busyUntil = max(w.busyUntil, w.Now()+latency)
	return latency
}

// afterStart calls f when a process or a watch has started. Unless the machine is slow, it calls f at once.
func (w *World) afterStart(lane, label string, f func()) {
	if !w.isSlow() {
		f()
		return
	}
	w.queue.After(w.beginWork(startLatency), boundary.Work, lane, label, f)
}

// awaitStart lets the time pass in which a slow machine starts a process. Steps call it, because on real nodes a step
// that starts an agent or a switch returns only when that process listens.
func (w *World) awaitStart() {
	if !w.isSlow() {
		return
	}
	if err := w.queue.Advance(w.beginWork(startLatency)); err != nil {
		w.reportProblem(err.Error())
	}
}

// AwaitWork runs a slow machine until no write, read or start is in progress. It does not wait for timers, or for the
// reply to an operation that a fault has dropped. It does nothing unless the machine is slow.
func (w *World) AwaitWork() error {
	if !w.isSlow() {
		return nil
	}
	w.beginWork(checkLatency)
	for deadline := w.Now() + maxWorkWait; w.Now() < deadline; {
		if err := w.queue.Advance(max(w.busyUntil-w.Now(), 0)); err != nil {
			return err
		}
		if w.busyUntil <= w.Now() {
			return nil
		}
	}
	return fmt.Errorf("the nodes are still busy after %s", maxWorkWait)
}
