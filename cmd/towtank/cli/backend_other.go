//go:build !linux

package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"towtank/sim"
)

// backendOptions is empty outside Linux, where the simulator is the only backend.
type backendOptions struct{}

func (*backendOptions) flags(*pflag.FlagSet) {}

func (*backendOptions) backend(_ *terminal, name string) (b backend, end func(), err error) {
	return backends[name], func() {}, nil
}

func matchInstalledOVS(*sim.World) {}

func hiddenCommands(*terminal) []*cobra.Command { return nil }
