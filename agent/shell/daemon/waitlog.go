//go:build linux

package daemon

import (
	"time"

	"k8s.io/klog/v2"
)

// usualWait is how long a starting agent may wait for Open vSwitch or for its Pod CIDRs in a healthy cluster.
const usualWait = time.Minute

// waitLog logs why the agent cannot start yet. It logs each new reason once, and once more as an error if the wait
// lasts longer than usualWait.
type waitLog struct {
	log     klog.Logger
	message string

	began      time.Time
	lastReason string
	wasOverdue bool
}

// failed records that an attempt has failed with err at the time now.
func (w *waitLog) failed(err error, now time.Time) {
	if w.began.IsZero() {
		w.began = now
	}
	isOverdue := now.Sub(w.began) > usualWait
	switch {
	case err.Error() == w.lastReason && isOverdue == w.wasOverdue:
	case isOverdue:
		w.log.Error(err, w.message)
	default:
		w.log.Info(w.message, "reason", err.Error())
	}
	w.lastReason = err.Error()
	w.wasOverdue = isOverdue
}
