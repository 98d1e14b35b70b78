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

	"towtank/internal/agent/restart"
)

// IfNeeded restarts the program if err, the error that stopped it, wraps restart.ErrNeeded. It then returns only if the
// restart fails. If a signal has already cancelled ctx, it skips the restart and returns nil. Any other err is returned
// unchanged.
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
