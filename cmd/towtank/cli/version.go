package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"towtank/lib/version"
)

// newVersion returns the command towtank version.
func newVersion(t *terminal) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Print the version of this program",
		Example: "  towtank version",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(t.out, c.Root().DisplayName(), "version", version.String())
			return err
		},
	}
}
