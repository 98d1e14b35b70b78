package cli

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"towtank/lib/escape"
)

// faultPath is the URL path at which towtank serve accepts scenario steps, such as "node-down n1". Each line of the
// request body is one step.
const faultPath = "/fault"

// newFault returns the command towtank fault, which injects or repairs a fault in the cluster of towtank serve.
func newFault(t *terminal) *cobra.Command {
	var address string
	c := &cobra.Command{
		Use:   "fault COMMAND…",
		Short: "Break or repair a node or link of towtank serve",
		Long: `Run one fault command of the scenario language in the cluster of towtank serve: node-down, node-up,
partition, heal, loss, ovs, agent, watch, fail, clock, host or address. towtank language describes them.

Exit status: 0 done; 2 invalid command; 3 towtank serve does not answer.`,
		Example: `  towtank fault node-down n1
  towtank fault 'partition n2 | *'
  towtank fault ovs n1 restart`,
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return invalidf("towtank fault: found no command, allowed: one such as node-down n1")
			}
			return t.fault(cmp.Or(address, os.Getenv("TOWTANK_URL")), strings.Join(args, " "))
		},
	}
	c.Flags().StringVar(&address, "url", "", "the `URL` that towtank serve printed (default: $TOWTANK_URL)")
	c.Flags().SetInterspersed(false) // the arguments of the host step may contain flags
	return c
}

// fault posts one scenario step to a running towtank serve, and prints the response. The address is the server's URL,
// and must be on loopback.
func (t *terminal) fault(address, step string) error {
	u, err := url.Parse(address)
	if err != nil || (u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback()) {
		return invalidf("--url or TOWTANK_URL: found %q, allowed: the URL that towtank serve printed", address)
	}
	client := &http.Client{Timeout: time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Post("http://"+u.Host+faultPath+"?"+u.RawQuery, "text/plain", strings.NewReader(step))
	if err != nil {
		return &exitError{exitUnavailable, fmt.Errorf("does towtank serve run? %w", err)}
	}
	defer response.Body.Close() //nolint:errcheck // it was read
	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return &exitError{exitUnavailable, err}
	case response.StatusCode != http.StatusOK:
		return invalidf("%s", strings.TrimSpace(string(text)))
	}
	fmt.Fprint(t.out, escape.Text(string(text)))
	return nil
}
