//go:build linux

// Command towtank-agent-faults is the agent with fault injection for scenarios linked in. towtank-agent --faults
// executes it. It is only for tests, and the container image does not include it.
package main

import (
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"towtank/cmd/internal/agentcmd"
	"towtank/e2e/faults"
)

func main() {
	agentcmd.Main(func(config *rest.Config, log klog.Logger) (agentcmd.Wrap, error) {
		i, err := faults.New(config, log)
		if err != nil {
			return nil, err
		}
		return i.Wrap, nil
	})
}
