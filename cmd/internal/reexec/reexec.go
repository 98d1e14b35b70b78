// Package reexec starts a program again in its own process. Unlike an exit, that does not make the kubelet back off,
// and it works without a supervisor.
package reexec

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"k8s.io/klog/v2"

	"towtank/internal/plugin/restart"
)

// IfNeeded takes the error with which a program has stopped. If that asks for a restart, and ctx has not been cancelled
// by a signal, it returns only if the restart fails. Other errors are returned as they are.
func IfNeeded(ctx context.Context, err error) error {
	if !errors.Is(err, restart.ErrNeeded) {
		return err
	}
	signal.Reset(os.Interrupt, syscall.SIGTERM) // the next program would not hear of one that is caught here
	if ctx.Err() != nil {
		return nil
	}
	klog.InfoS("Starting again", "reason", err)
	klog.Flush()
	return fmt.Errorf("%w: %w", err, execSelf())
}
