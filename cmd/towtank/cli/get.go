package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/scenarios/runner"
)

// newGet returns the command towtank get, which prints the Kubernetes objects of a simulated cluster.
func newGet(t *terminal) *cobra.Command {
	o := inspectOptions{}
	format := ""
	on := ""
	from := ""
	c := &cobra.Command{
		Use:   "get FILE KIND [NAMESPACE/NAME]",
		Short: "Show the Kubernetes objects of a simulated cluster",
		Long: `Run a scenario, then print one object or all objects of a kind, like kubectl get -o wide. KIND may
be a short name, such as svc or po. FILE may also be manifests, as for towtank try. For an Egress,
PROBLEM is the column of kubectl get egress, and MESSAGE has the details. It also shows NoAddress
or NoHolder for an Egress that neither the controller nor an agent has handled.

With --on, print the endpoints, flows and groups that one node uses for a Service, like
towtank-agent service on a real node. You can then also name the Service by its address.

Exit status: 0 success; 2 invalid file or arguments. The status is also 2, after the output, if the
API rejected one of the file's changes.`,
		Example: `  towtank get builtin:tour/first.scenario pods
  towtank get builtin:tour/first.scenario svc default/web -o yaml
  towtank get --line 12 builtin:tour/first.scenario endpointslices
  towtank get builtin:tour/first.scenario svc default/web --on n1
  towtank get builtin:tour/first.scenario svc 10.96.0.2:80/tcp --on n1 --from 192.0.2.7`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 3 {
				return invalidf("%s: usage: towtank %s", cmd.CommandPath(), cmd.Use)
			}
			return requireArgs(cmd, normalizeGetArgs(args), 2)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			args = normalizeGetArgs(args)
			if err := o.checkLine(cmd); err != nil {
				return err
			}
			command := "get " + strings.Join(args[1:], " ")
			switch format {
			case "", "wide":
			case "yaml":
				command += " yaml"
			default:
				return invalidf("--output: found %q, allowed: wide, yaml", format)
			}
			if on != "" {
				command += " on=" + on
			}
			if from != "" {
				command += " from=" + from
			}
			return t.inspect(&o, args[0], command, func(s runner.Step) error {
				_, err := fmt.Fprint(t.out, s.Detail)
				return err
			})
		},
	}
	o.flags(c)
	c.Flags().StringVarP(&format, "output", "o", "", "output format: `wide|yaml`")
	c.Flags().StringVar(&on, "on", "", "show how this `node` forwards the Service")
	c.Flags().StringVar(&from, "from", "", "the `address` of the client (default: a Pod of that node)")
	return c
}

var inputExtensions = []string{scenarioSuffix, ".yaml", ".yml", ".json"}

// normalizeGetArgs converts kubectl-style arguments to the order FILE KIND [NAME]. It moves the first argument with a
// known file extension to the front, and splits KIND/NAME.
func normalizeGetArgs(args []string) []string {
	out := slices.Clone(args)
	isInputFile := func(a string) bool { return slices.Contains(inputExtensions, filepath.Ext(a)) }
	if i := slices.IndexFunc(out, isInputFile); i > 0 {
		out = slices.Insert(slices.Delete(out, i, i+1), 0, args[i])
	}
	if len(out) == 2 {
		if kind, name, ok := strings.Cut(out[1], "/"); ok {
			out = append(out[:1], kind, name)
		}
	}
	return out
}
