package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"towtank/internal/remote"
	"towtank/internal/serve/controlplane"
	"towtank/internal/serve/join"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
)

// serveOptions holds the flags of towtank serve.
type serveOptions struct {
	kubeconfig, context                  string
	nodes, port                          int
	settings                             []string
	besideRealNodes, noControllerManager bool
	volumes, balancers                   bool
	strict                               bool
}

// newServe returns the command towtank serve, which runs simulated nodes behind a real API server.
func newServe(t *terminal) *cobra.Command {
	var o serveOptions
	c := &cobra.Command{
		Use:   "serve [-- COMMAND…]",
		Short: "Run a simulated cluster for kubectl, Helm and controllers",
		Long: `Start etcd and kube-apiserver on loopback, or use the API server of --kubeconfig, and add simulated
nodes. Pods get addresses and become ready, but no container runs. kubectl exec simulates
agnhost connect, curl, wget, nc, nslookup and ping. You do not need root.

serve looks for the Kubernetes programs in KUBEBUILDER_ASSETS and the PATH. It starts
kube-controller-manager if it finds one, and otherwise uses built-in controllers. It runs until you
press Ctrl-C or COMMAND exits. COMMAND gets the variables KUBECONFIG and TOWTANK_URL.

Exit status: the status of COMMAND, or 0 without one; 2 invalid arguments; 3 serve cannot run here.`,
		Example: `  towtank serve
  towtank serve --nodes 5 --option ip=dual -- go test ./e2e
  towtank serve --kubeconfig envtest.kubeconfig`,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) > 0 && cmd.ArgsLenAtDash() != 0:
				return invalidf("towtank serve: found %q, allowed: a command after --", args[0])
			case o.nodes < 1 || o.nodes > maxServedNodes:
				return invalidf("--nodes: found %d, allowed: 1 to %d", o.nodes, maxServedNodes)
			case o.kubeconfig == "" && (o.context != "" || o.besideRealNodes):
				return invalidf("--context and --beside-real-nodes need --kubeconfig")
			}
			if o.kubeconfig != "" { // an existing cluster may have its own controllers for volumes and load balancers
				o.volumes = o.volumes && cmd.Flags().Changed("volumes")
				o.balancers = o.balancers && cmd.Flags().Changed("load-balancers")
			}
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
			defer stop()
			if err := t.serve(ctx, o, args); ctx.Err() == nil || !errors.Is(err, context.Canceled) {
				return err
			}
			return nil
		},
	}
	f := c.Flags()
	f.StringVar(&o.kubeconfig, "kubeconfig", "", "use the API server of this kubeconfig `file` instead of starting one")
	f.StringVar(&o.context, "context", "", "kubeconfig context (default: the current one)")
	f.IntVar(&o.nodes, "nodes", 2, "number of nodes, named n1, n2, …")
	f.StringArrayVar(&o.settings, "option", nil, "an option of the scenario language, as `KEY=VALUE`")
	f.IntVar(&o.port, "port", 0, "port of the web page (default: any free port)")
	f.BoolVar(&o.besideRealNodes, "beside-real-nodes", false, "allow joining a cluster that has real nodes")
	f.BoolVar(&o.noControllerManager, "no-controller-manager", false,
		"use built-in controllers, not kube-controller-manager")
	f.BoolVar(&o.volumes, "volumes", true, "bind PersistentVolumeClaims; with --kubeconfig only if given")
	f.BoolVar(&o.balancers, "load-balancers", true,
		"give LoadBalancer Services an address; with --kubeconfig only if given")
	f.BoolVar(&o.strict, "strict", false, "do not start a Pod while a Secret or ConfigMap that it needs is missing")
	return c
}

// maxServedNodes is the highest value of towtank serve --nodes. It equals the maximum number of nodes in a scenario.
const maxServedNodes = 1000

// serviceCIDRs validates the values of --option, and returns the resulting Service CIDRs of the enabled IP families,
// separated by commas.
func serviceCIDRs(settings []string) (string, error) {
	text := "nodes n1\n"
	for _, s := range settings {
		if _, err := lang.ParseStep("option " + s); err != nil {
			return "", invalidf("--option: %s", strings.TrimPrefix(err.Error(), "step:1: "))
		}
		text = "option " + s + "\n" + text
	}
	f, err := lang.Parse("--option", []byte(text))
	if err != nil {
		return "", &exitError{exitInvalid, err}
	}
	var networks []string
	o := f.Options("sim")
	for _, p := range o.ServiceCIDRs {
		if (p.Addr().Is4() && o.IPv4()) || (p.Addr().Is6() && o.IPv6()) {
			networks = append(networks, p.String())
		}
	}
	return strings.Join(networks, ","), nil
}

// serve implements towtank serve. It starts a control plane unless --kubeconfig is set, joins the simulated nodes to
// the cluster, and serves the web page. If a command is given, serve runs it and returns when the command exits.
// Otherwise serve returns when ctx is cancelled.
func (t *terminal) serve(ctx context.Context, o serveOptions, command []string) (err error) {
	networks, err := serviceCIDRs(o.settings)
	if err != nil {
		return err
	}
	page, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", o.port))
	if err != nil {
		return &exitError{exitUnavailable, err}
	}
	defer page.Close() //nolint:errcheck // nobody listens then
	var config *rest.Config
	own := o.kubeconfig == ""
	if own {
		if t.interactive {
			fmt.Fprintln(t.err, "Starting etcd and the API server …")
		}
		plane, failed := controlplane.Start(ctx, networks, !o.noControllerManager)
		if failed != nil {
			return unavailableUnlessCanceled(ctx, failed)
		}
		defer func() { err = errors.Join(err, plane.Stop()) }()
		config = plane.Config
		o.kubeconfig = plane.Kubeconfig
	} else {
		dir, failed := os.MkdirTemp("", "towtank-serve-")
		if failed != nil {
			return &exitError{exitUnavailable, failed}
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
		file := filepath.Join(dir, "kubeconfig")
		if config, err = copyContext(o.kubeconfig, o.context, file); err != nil {
			return invalidf("--kubeconfig: %w", err)
		}
		o.kubeconfig = file
	}
	joining := join.Options{Settings: o.settings, Seed: 1, Beside: o.besideRealNodes, OwnsControlPlane: own,
		LongRunning: true, Volumes: o.volumes, LoadBalancers: o.balancers, Strict: o.strict,
		Warn: func(text string) { fmt.Fprintln(t.err, escape.Text(text)) }}
	for i := range o.nodes {
		joining.Nodes = append(joining.Nodes, fmt.Sprint("n", i+1))
	}
	nodes, err := join.Start(ctx, config, joining)
	if errors.Is(err, join.ErrRealNodes) {
		return invalidf("%w; --beside-real-nodes joins it anyway", err)
	} else if err != nil {
		return unavailableUnlessCanceled(ctx, err)
	}
	defer func() {
		if own {
			nodes.Stop()
		} else {
			err = errors.Join(err, nodes.Leave())
		}
	}()
	key := rand.Text()
	cluster, err := remote.Connect(o.kubeconfig, "")
	if err != nil {
		return &exitError{exitUnavailable, err}
	}
	handler, err := servedPage(nodes, cluster, o.settings, key)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = server.Serve(page) }() // returns when the server is closed
	defer server.Close()                   //nolint:errcheck // nothing is under way that anybody waits for

	address := "http://" + page.Addr().String() + "/?key=" + key
	if len(command) > 0 {
		return t.runWithEnv(ctx, command, "KUBECONFIG="+o.kubeconfig, "TOWTANK_URL="+address)
	}
	fmt.Fprintf(t.out, "export KUBECONFIG=%s\nexport TOWTANK_URL=%s\n# %d nodes are Ready%s. Press Ctrl-C to stop.\n",
		escape.Word(o.kubeconfig), address, o.nodes, describeBuiltinComponents(nodes))
	<-ctx.Done()
	return nil
}

// copyContext copies one context from the kubeconfig srcFile to the new kubeconfig dstFile, and returns that context's
// client configuration. An empty contextName selects the current context. towtank serve gives the user's commands only
// the copy, so that they cannot reach the other clusters in srcFile.
func copyContext(srcFile, contextName, dstFile string) (*rest.Config, error) {
	all, err := (&clientcmd.ClientConfigLoadingRules{ExplicitPath: srcFile}).Load()
	if err != nil {
		return nil, err
	}
	all.CurrentContext = cmp.Or(contextName, all.CurrentContext)
	if err := clientcmdapi.MinifyConfig(all); err != nil {
		return nil, err
	}
	if err := clientcmd.WriteToFile(*all, dstFile); err != nil {
		return nil, err
	}
	return clientcmd.NewDefaultClientConfig(*all, nil).ClientConfig()
}

// unavailableUnlessCanceled returns ctx's error if ctx is done, and otherwise err with the exit status exitUnavailable.
func unavailableUnlessCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return &exitError{exitUnavailable, err}
}

// describeBuiltinComponents returns a clause for the startup message of towtank serve. The clause says whether the
// simulator acts as the scheduler, the controller manager, or both. It is empty if the simulator acts as neither.
func describeBuiltinComponents(nodes *join.Nodes) string {
	switch s := nodes.StandsIn; {
	case s.Controllers && s.Scheduler:
		return "; the tank is scheduler and controller manager"
	case s.Controllers:
		return "; the tank is the controller manager"
	case s.Scheduler:
		return "; the tank is the scheduler"
	}
	return ""
}

// runWithEnv runs a command with additional environment variables. If the command exits with a non-zero status, the
// returned exitError carries that status. Cancelling ctx sends SIGTERM to the command.
func (t *terminal) runWithEnv(ctx context.Context, command []string, variables ...string) error {
	c := exec.CommandContext(ctx, command[0], command[1:]...)
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	c.Env = append(os.Environ(), variables...)
	c.Stdin = t.in
	c.Stdout = t.out
	c.Stderr = t.err
	if o, is := t.out.(*errorTrackingWriter); is {
		c.Stdout = o.w // unwrap it, so that the command can detect a terminal
	}
	c.WaitDelay = 10 * time.Second // in case the command ignores SIGTERM, or leaves children behind
	var exited *exec.ExitError
	switch err := c.Run(); {
	case errors.As(err, &exited):
		return &exitError{max(exited.ExitCode(), exitFailed), nil}
	case err != nil && !errors.Is(err, exec.ErrWaitDelay):
		return &exitError{exitInvalid, err}
	}
	return nil
}
