package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"towtank/scenarios/lang"
)

// newLanguage returns the command towtank language, which lists the commands of the scenario language.
func newLanguage(t *terminal) *cobra.Command {
	return &cobra.Command{
		Use:     "language",
		Short:   "List the commands of the scenario language",
		Example: "  towtank language | less",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			_, err := fmt.Fprint(t.out, lang.Usage())
			return err
		},
	}
}
