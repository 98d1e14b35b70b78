//go:build linux

package agentcmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"towtank/agent/inspect"
	"towtank/agent/inspect/snapshot"
	"towtank/agent/shell"
)

// inspectCommands returns the subcommands that query the running agent of this node over its status socket.
func inspectCommands() []*cobra.Command {
	var socket string
	var asJSON, ready bool
	withCommonFlags := func(c *cobra.Command) *cobra.Command {
		c.Args = cobra.NoArgs
		c.Flags().StringVar(&socket, "status-socket", shell.DefaultStatusSocket, "path of the agent's status socket")
		c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
		return c
	}
	status := withCommonFlags(&cobra.Command{
		Use: "status", Short: "Print the status of this node's agent",
		Long: "Print the status of this node's agent. The exit status is 1 if the agent does not answer or,\n" +
			"with --ready, if it is not ready.",
		RunE: func(c *cobra.Command, _ []string) error {
			var r shell.Report
			if err := queryAgent(c.Context(), socket, "/status", &r); err != nil {
				return err
			}
			if err := printResult(c.OutOrStdout(), asJSON, r, r.Print); err != nil {
				return err
			}
			if ready && !r.Ready {
				return errors.New("the agent is not ready")
			}
			return nil
		},
	})
	status.Flags().BoolVar(&ready, "ready", false, "exit with 1 if the agent is not ready")
	store := withCommonFlags(&cobra.Command{
		Use: "store", Short: "Print this node's desired state, grouped by Kubernetes object",
		RunE: func(c *cobra.Command, _ []string) error {
			var units []inspect.Unit
			if err := queryAgent(c.Context(), socket, "/store", &units); err != nil {
				return err
			}
			return printResult(c.OutOrStdout(), asJSON, units, func(w io.Writer) error {
				for i := range units {
					units[i].Print(w, "")
				}
				return nil
			})
		},
	})
	var from string
	service := withCommonFlags(&cobra.Command{
		Use:   "service NAMESPACE/NAME|ADDRESS:PORT/PROTOCOL",
		Short: "Print the endpoints, flows and groups that this node uses for a Service",
		Example: "  towtank-agent service default/web\n  towtank-agent service 10.96.0.2:80/tcp\n" +
			"  towtank-agent service default/web --from 192.0.2.7",
		RunE: func(c *cobra.Command, args []string) error {
			var s inspect.Service
			query := url.Values{"of": args, "from": {from}}.Encode()
			if err := queryAgent(c.Context(), socket, "/service?"+query, &s); err != nil {
				return err
			}
			if len(s.Objects) == 0 {
				return fmt.Errorf("no Service on this node matches %s", args[0])
			}
			return printResult(c.OutOrStdout(), asJSON, s, func(w io.Writer) error { s.Print(w); return nil })
		},
	})
	service.Args = cobra.ExactArgs(1)
	service.Flags().StringVar(&from, "from", "", "address of the client (default: a Pod of this node)")
	drops := withCommonFlags(&cobra.Command{
		Use: "drops", Short: "Print the latest connections that policies have dropped on this node, and why",
		RunE: func(c *cobra.Command, _ []string) error {
			var list []shell.Drop
			if err := queryAgent(c.Context(), socket, "/drops", &list); err != nil {
				return err
			}
			return printResult(c.OutOrStdout(), asJSON, list, func(w io.Writer) error {
				if len(list) == 0 {
					fmt.Fprintln(w, "policies have dropped nothing since the agent started")
				}
				for i := range list {
					list[i].Print(w)
				}
				return nil
			})
		},
	})
	node := withCommonFlags(&cobra.Command{
		Use: "node", Short: "Print this node's actual state: the whole bridge, and Towtank's routes and rules",
		RunE: func(c *cobra.Command, _ []string) error {
			var n snapshot.Node
			if err := queryAgent(c.Context(), socket, "/node", &n); err != nil {
				return err
			}
			return printResult(c.OutOrStdout(), asJSON, &n, n.Print)
		},
	})
	return []*cobra.Command{status, store, service, drops, withCommonFlags(observe(&socket, &asJSON)), node}
}

// requestTimeout limits each request to the agent's status socket.
const requestTimeout = 10 * time.Second

// queryAgent sends an HTTP request for the given path to the agent's status socket, and decodes the JSON reply into
// response.
func queryAgent(ctx context.Context, socket, path string, response any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return shell.Ask(ctx, socket, path, response)
}

// printResult writes the value v to w as indented JSON if asJSON is set. If not, it calls printText to write to w.
func printResult(w io.Writer, asJSON bool, v any, printText func(io.Writer) error) error {
	if !asJSON {
		return printText(w)
	}
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(v)
}
