package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"towtank/scenarios/runner"
)

// newDump returns the command towtank dump, which prints the flows, routes and rules of a simulated node.
func newDump(t *terminal) *cobra.Command {
	o := inspectOptions{}
	c := &cobra.Command{
		Use:   "dump FILE NODE [switch|host|store]",
		Short: "Show the flows, routes and rules of a simulated node",
		Long: `Run a scenario, then print the state of one node. Without a last argument, all three parts are
printed:

  switch   flows, groups, meters and ports, in the format of ovs-ofctl
  host     links, addresses, routes, iptables rules and ipsets, in the formats of ip, iptables-save and ipset
  store    the agent's desired state, grouped by the Kubernetes object that needs it

FILE may also be manifests, as for towtank try. NODE may be owner/IP, the node that holds that
address.

Exit status: 0 success; 2 invalid file or arguments. The status is also 2, after the output, if the
API rejected one of the file's changes.`,
		Example: `  towtank dump builtin:tour/first.scenario n1
  towtank dump builtin:tour/first.scenario n1 switch | grep table=33
  towtank dump --line 16 builtin:tour/first.scenario owner/172.18.0.50 host`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 3 {
				return invalidf("%s: usage: towtank %s", cmd.CommandPath(), cmd.Use)
			}
			return requireArgs(cmd, args, 2)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.checkLine(cmd); err != nil {
				return err
			}
			return t.inspect(&o, args[0], "dump "+strings.Join(args[1:], " "), func(s runner.Step) error {
				if s.Outcome == runner.Fail {
					return invalidf("%s: %s", s.Text, s.Detail)
				}
				_, err := fmt.Fprint(t.out, s.Detail)
				return err
			})
		},
	}
	o.flags(c)
	return c
}
