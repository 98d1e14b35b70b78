//go:build linux

package agentcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/internal/agent/settings"
)

// Wrap intercepts the calls and events between the agent's loop and its node. See daemon.Options.
type Wrap = func(context.Context, *shell.Queue, agent.Seams, func(any)) (agent.Seams, func(any))

// Injector creates the Wrap that implements --faults. Before each write by the agent, that Wrap asks the scenario's API
// server, which config describes, whether the write should fail.
type Injector func(config *rest.Config, log klog.Logger) (Wrap, error)

// faultsProgram is the name of the agent binary that has an Injector linked in.
const faultsProgram = "towtank-agent-faults"

// execFaults replaces this process with faultsProgram from the same directory, keeping the process ID and arguments. It
// returns nil instead if ctx is already cancelled.
func execFaults(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("--faults: %w", err)
	}
	signal.Reset(os.Interrupt, syscall.SIGTERM) // a signal that is caught here would never reach the next program
	if ctx.Err() != nil {
		return nil
	}
	path := filepath.Join(filepath.Dir(self), faultsProgram)
	err = syscall.Exec(path, append([]string{path}, os.Args[1:]...), os.Environ())
	return fmt.Errorf("--faults is for tests and needs %s (make build): %w", path, err)
}

// readThresholds parses the thresholds that a scenario passes to its agents in an environment variable. It returns the
// zero value if the variable is not set.
func readThresholds() (t config.Thresholds, err error) {
	if text := os.Getenv(settings.ThresholdsVariable); text != "" {
		if err := json.Unmarshal([]byte(text), &t); err != nil {
			return t, fmt.Errorf("%s: %w", settings.ThresholdsVariable, err)
		}
	}
	return t, nil
}
