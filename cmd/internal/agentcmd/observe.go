//go:build linux

package agentcmd

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"towtank/agent/observe/flowrecord"
)

// pollInterval is how often towtank-agent observe polls the agent for new connection records.
const pollInterval = 250 * time.Millisecond

// observe returns the command that prints the connections that this node has recorded. socket and asJSON point to the
// values of flags that the caller registers.
func observe(socket *string, asJSON *bool) *cobra.Command {
	var length time.Duration
	var query string
	c := &cobra.Command{
		Use: "observe", Short: "Print the connections that this node has recorded",
		Long: "Print the connections that this node has recorded. With --for, the node also records allowed\n" +
			"connections, and they are printed as they happen. towtank observe does the same for all nodes.",
		RunE: func(c *cobra.Command, _ []string) error {
			q, err := flowrecord.ParseQuery(query)
			if err != nil {
				return fmt.Errorf("--query: %w", err)
			}
			q.Watch = q.Watch || length > 0
			var last flowrecord.Page
			// The route does not stream, so new records are polled.
			for end := time.Now().Add(length); ; time.Sleep(pollInterval) {
				var p flowrecord.Page
				if err := queryAgent(c.Context(), *socket, "/connections?"+q.Encode(), &p); err != nil {
					return err
				}
				if *asJSON {
					err = json.NewEncoder(c.OutOrStdout()).Encode(&p)
				} else {
					err = printPage(c, &p, &last)
				}
				if err != nil || !time.Now().Before(end) {
					return err
				}
				q = q.Following(&p)
				last = p
			}
		},
	}
	c.Flags().DurationVar(&length, "for", 0, "keep printing new connections for this long")
	c.Flags().StringVar(&query, "query", "", "the parameters of GET /connections, such as last=20")
	return c
}

// printPage prints one line for each connection record in p, which is the agent's reply to one poll. If the agent has
// lost records since previousPage, printPage first prints their number to standard error.
func printPage(c *cobra.Command, p, previousPage *flowrecord.Page) error {
	if lost := p.LostSince(previousPage); lost > 0 {
		fmt.Fprintf(c.ErrOrStderr(), "%d records were lost\n", lost)
	}
	for i := range p.Records {
		if _, err := fmt.Fprintln(c.OutOrStdout(), p.Records[i].Line()); err != nil {
			return err
		}
	}
	return nil
}
