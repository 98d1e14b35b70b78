package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	"k8s.io/klog/v2"

	"towtank/internal/diagnose/check"
	"towtank/lib/cleanup"
)

// newCheck returns the command towtank check, which tests the network of a real cluster.
func newCheck(t *terminal) *cobra.Command {
	o := check.Options{}
	cluster := clusterOptions{}
	outside := ""
	asJSON := false
	c := &cobra.Command{
		Use:   "check",
		Short: "Test the network of a real cluster",
		Long: `Test a real cluster after an installation or an upgrade. Within a minute, check verifies that Pods
on different nodes can reach each other (also with full-size packets), Services, node ports, DNS and the
Kubernetes API. It also checks the controller, the status of Egresses, and load balancers with an
address from a pool, to which it connects from this machine. It prints a reason for each failure.

check creates a Namespace with two Pods on each tested node, and always removes it afterwards. If the
server given by --outside answers /clientip, check also tests each Egress IP, using a temporary
Egress.

Exit status: 0 all connections work; 1 one failed; 2 invalid arguments; 3 no cluster.`,
		Example: `  towtank check
  towtank check --outside 192.0.2.10:80    also connect to an HTTP server outside the cluster`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if outside != "" {
				at, err := net.ResolveTCPAddr("tcp", outside)
				if err != nil || at.Port == 0 || at.IP == nil {
					return invalidf("--outside: found %q, allowed: HOST:PORT", outside)
				}
				ip, _ := netip.AddrFromSlice(at.IP)
				o.Outside = netip.AddrPortFrom(ip.Unmap(), uint16(at.Port))
			}
			if o.Timeout < time.Second {
				return invalidf("--timeout: found %s, allowed: 1s or more", o.Timeout)
			}
			if o.Nodes < 2 {
				return invalidf("--nodes: found %d, allowed: 2 or more", o.Nodes)
			}
			o.Kubeconfig = cluster.kubeconfig
			o.Context = cluster.context
			return t.check(cmd.Context(), o, asJSON)
		},
	}
	cluster.flags(c)
	c.Flags().StringVar(&o.Image, "image", "", "`image` of the test Pods (default: the image of each node's agent)")
	c.Flags().StringVar(&outside, "outside", "", "`HOST:PORT` of an HTTP server outside the cluster")
	c.Flags().DurationVar(&o.Timeout, "timeout", check.DefaultTimeout, "time limit of the whole run")
	c.Flags().IntVar(&o.Nodes, "nodes", check.DefaultNodes, "in a larger cluster, test this many randomly chosen nodes")
	c.Flags().BoolVar(&asJSON, "json", false, "print all results as one JSON object")
	return c
}

// check runs the connectivity checks against a real cluster, and prints their results as text or JSON.
func (t *terminal) check(ctx context.Context, o check.Options, asJSON bool) error {
	o.Say = func(c check.Check) {
		if !asJSON {
			fmt.Fprintln(t.out, c.Line())
		}
	}
	// client-go logs the streams to a stopped node with its global logger. The report names that node itself.
	klog.SetLogger(logr.Discard())
	r, err := check.Run(ctx, o)
	if cleanup.Ending() != nil {
		cleanup.Run() // does not return; any failure was caused by the signal
	}
	switch {
	case errors.Is(err, check.ErrNoCluster):
		return &exitError{exitUnavailable, err}
	case err != nil:
		return &exitError{exitFailed, err}
	}
	if asJSON {
		e := json.NewEncoder(t.out)
		e.SetIndent("", "  ")
		if err := e.Encode(r); err != nil {
			return &exitError{exitInvalid, err}
		}
	} else {
		r.Print(t.out)
		fmt.Fprintf(t.out, "\n%d checks in %.0f s\n", len(r.Checks), r.Seconds)
	}
	if !r.OK() {
		return &exitError{code: exitFailed}
	}
	return nil
}
