// Package reexec restarts a program by executing it again in the same process. Unlike exiting, this does not trigger
// the kubelet's restart backoff, and it works without a supervisor.
package reexec

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"k8s.io/klog/v2"

	"towtank/agent/boundary/restart"
)

// IfNeeded restarts the program if the given error wraps restart.ErrNeeded. Any other error is returned unchanged.
//
// A successful restart does not return. If ctx is already cancelled, for example by a signal, IfNeeded skips the
// restart and returns nil.
func IfNeeded(ctx context.Context, err error) error {
	if !errors.Is(err, restart.ErrNeeded) {
		return err
	}
	signal.Reset(os.Interrupt, syscall.SIGTERM) // a signal that is caught here would never reach the next program
	if ctx.Err() != nil {
		return nil
	}
	klog.InfoS("Restarting", "reason", err)
	klog.Flush()
	return fmt.Errorf("%w: %w", err, execSelf())
}
