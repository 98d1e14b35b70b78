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
	"towtank/internal/plugin/settings"
)

// Wrap sits between the agent's loop and its node, see daemon.Options.
type Wrap = func(context.Context, *shell.Queue, agent.Seams, func(any)) (agent.Seams, func(any))

// Injector returns the Wrap of --faults, which asks the API server that config leads to.
type Injector func(config *rest.Config, log klog.Logger) (Wrap, error)

// faultsProgram is the agent with an Injector.
const faultsProgram = "towtank-agent-faults"

// execFaults replaces this program with the faultsProgram beside it. The process and its arguments stay.
func execFaults(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("--faults: %w", err)
	}
	signal.Reset(os.Interrupt, syscall.SIGTERM) // the next program would not hear of one that is caught here
	if ctx.Err() != nil {
		return nil
	}
	path := filepath.Join(filepath.Dir(self), faultsProgram)
	err = syscall.Exec(path, append([]string{path}, os.Args[1:]...), os.Environ())
	return fmt.Errorf("--faults is for tests and needs %s (make build): %w", path, err)
}

// readThresholds returns the thresholds of the scenario that started this agent.
func readThresholds() (t config.Thresholds, err error) {
	if text := os.Getenv(settings.ThresholdsVariable); text != "" {
		if err := json.Unmarshal([]byte(text), &t); err != nil {
			return t, fmt.Errorf("%s: %w", settings.ThresholdsVariable, err)
		}
	}
	return t, nil
}
