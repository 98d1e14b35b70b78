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
	"towtank/agent/config/settings"
	"towtank/agent/shell"
)

// Wrap is a function that intercepts the agent's calls to its node, and the events that the agent receives. Tests use
// it to inject faults. See the field Wrap of daemon.Options.
type Wrap = func(context.Context, *shell.Queue, agent.Seams, func(any)) (agent.Seams, func(any))

// Injector creates the Wrap function that implements --faults. Before each write by the agent, the Wrap function asks
// the test scenario's API server whether the write should fail. The config parameter is the client configuration for
// that server.
type Injector func(config *rest.Config, log klog.Logger) (Wrap, error)

// faultsProgram is the name of the agent binary that includes fault injection for tests.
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

// readThresholds parses a test scenario's overrides of the agent's internal size limits. The scenario passes them as
// JSON in the environment variable settings.ThresholdsVariable. The result is the zero value if the variable is not
// set.
func readThresholds() (t config.Thresholds, err error) {
	if text := os.Getenv(settings.ThresholdsVariable); text != "" {
		if err := json.Unmarshal([]byte(text), &t); err != nil {
			return t, fmt.Errorf("%s: %w", settings.ThresholdsVariable, err)
		}
	}
	return t, nil
}
