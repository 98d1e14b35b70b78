// Command towtank-controller allocates Egress IPs from ExternalIPPools. A Deployment runs it. This package has only the
// command line; the logic is in agent/shell/controller.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"uuid"

	"github.com/spf13/cobra"
	"k8s.io/klog/v2"

	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/agent/shell/controller"
	"towtank/cmd/internal/logflag"
	"towtank/cmd/internal/reexec"
	"towtank/lib/version"
)

// flags holds the values of the command-line flags.
type flags struct {
	kubeconfig, namespace, socket string
	elect                         bool
	membership, metrics           string
	settings                      string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := command().ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "towtank-controller:", err)
		stop()
		os.Exit(1)
	}
}

func command() *cobra.Command {
	var f flags
	c := &cobra.Command{
		Use:   "towtank-controller",
		Short: "Allocate Egress IPs from ExternalIPPools",
		Long: "Allocate Egress IPs from ExternalIPPools. Several replicas may run, and one of them leads.\n" +
			"A replica that loses the lead exits with status 1, so that it is restarted.",
		Version: version.String(),
		Args:    cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error { return reexec.IfNeeded(c.Context(), run(c.Context(), f)) },
	}
	p := c.Flags()
	logflag.Add(p)
	p.StringVar(&f.metrics, "metrics-address", "",
		"TCP address of /metrics, /healthz and /readyz, such as 127.0.0.1:10353 (default: not served)")
	p.StringVar(&f.kubeconfig, "kubeconfig", "", "kubeconfig file (default: the Pod's service account)")
	p.BoolVar(&f.elect, "leader-elect", true, "do nothing until this controller holds the Lease")
	p.StringVar(&f.namespace, "leader-elect-namespace", namespace(),
		"Namespace of the Lease (default: $POD_NAMESPACE)")
	p.StringVar(&f.membership, "membership", config.MembershipLocal,
		"who selects an Egress's Pods: local (agents) or egressgroup (this controller); must match the agents")
	p.StringVar(&f.settings, "settings", "",
		"the agents' settings file (default: "+defaultSettings+", if it exists)")
	p.StringVar(&f.socket, "status-socket", "",
		"socket for towtank-agent status (default: not served)")
	return c
}

// namespace returns the default Namespace of the leader election Lease: $POD_NAMESPACE, or kube-system.
func namespace() string {
	if ns := os.Getenv("POD_NAMESPACE"); ns != "" {
		return ns
	}
	return "kube-system"
}

func run(ctx context.Context, f flags) error {
	if f.elect && f.namespace == "" {
		return errors.New("--leader-elect-namespace must not be empty")
	}
	if f.membership != config.MembershipLocal && f.membership != config.MembershipGroups {
		return fmt.Errorf("--membership: found %q, allowed: %s, %s", f.membership, config.MembershipLocal,
			config.MembershipGroups)
	}
	s, err := readSettings(f.settings)
	if err != nil {
		return err
	}
	klog.InfoS("Starting the controller", "version", version.Source(), "membership", f.membership)
	host, err := os.Hostname()
	if err != nil {
		return fmt.Errorf("get hostname: %w", err)
	}
	api, err := shell.Connect(f.kubeconfig, "towtank-controller", host)
	if err != nil {
		return err
	}
	defer api.Close()
	return controller.Run(ctx, controller.Options{
		Kube: api.Kube, CRD: api.CRD, Recorder: api.Recorder, Log: klog.Background(),
		Groups: f.membership == config.MembershipGroups, Elect: f.elect, Identity: host + "_" + uuid.New().String(),
		Namespace: f.namespace, StatusSocket: f.socket, MetricsAddress: f.metrics,
		StrictEgress: s.StrictEgress,
	})
}
