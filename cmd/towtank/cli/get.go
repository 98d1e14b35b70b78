package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/scenarios"
)

// towtank get scenarios/tour/first.scenario pods
func newGet(t *terminal) *cobra.Command {
	o := lookOptions{}
	format, on, from := "", "", ""
	c := &cobra.Command{
		Use:   "get FILE KIND [NAMESPACE/NAME]",
		Short: "Run a scenario, then show Kubernetes objects as kubectl does",
		Long: `Run a scenario and then print the objects of a kind, or one of them, as kubectl get -o wide does. KIND may be a
short name, such as svc or po. FILE may be manifests, as towtank try takes them.

With --on, the agent of that node says where a Service leads its Pods, or a client: its endpoints, flows and groups, as
towtank-agent service does on a real node. A Service can also be named by its address.

Exit status: 0 it was shown; 2 the file or the call is wrong, also if it was shown but the API refused a change of the file.`,
		Example: `  towtank get scenarios/tour/first.scenario pods
  towtank get scenarios/tour/first.scenario svc default/web -o yaml
  towtank get --line 12 scenarios/tour/first.scenario endpointslices
  towtank get scenarios/tour/first.scenario svc default/web --on n1
  towtank get scenarios/tour/first.scenario svc 10.96.0.2:80/tcp --on n1 --from 192.0.2.7`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 3 {
				return wrongf("%s: usage: towtank %s", cmd.CommandPath(), cmd.Use)
			}
			return wantWords(cmd, inOrder(args), 2)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			args = inOrder(args)
			if err := o.checkLine(cmd); err != nil {
				return err
			}
			command := "get " + strings.Join(args[1:], " ")
			switch format {
			case "", "wide":
			case "yaml":
				command += " yaml"
			default:
				return wrongf("--output: found %q, allowed: wide, yaml", format)
			}
			if on != "" {
				command += " on=" + on
			}
			if from != "" {
				command += " from=" + from
			}
			return t.look(&o, args[0], command, func(s scenarios.Step) error {
				_, err := fmt.Fprint(t.out, s.Detail)
				return err
			})
		},
	}
	o.flags(c)
	c.Flags().StringVarP(&format, "output", "o", "", "`wide|yaml`")
	c.Flags().StringVar(&on, "on", "", "the `node` whose agent says where a Service leads")
	c.Flags().StringVar(&from, "from", "", "the `address` of the client (default: a Pod of that node)")
	return c
}

var fileEnds = []string{suffix, ".yaml", ".yml", ".json"}

// inOrder puts the file first for who types the kind first, and takes KIND/NAME apart, both as kubectl has it.
func inOrder(args []string) []string {
	out := slices.Clone(args)
	if i := slices.IndexFunc(out, func(a string) bool { return slices.Contains(fileEnds, filepath.Ext(a)) }); i > 0 {
		out = slices.Insert(slices.Delete(out, i, i+1), 0, args[i])
	}
	if len(out) == 2 {
		if kind, name, ok := strings.Cut(out[1], "/"); ok {
			out = append(out[:1], kind, name)
		}
	}
	return out
}
