//go:build linux

// Package agentcmd is the command line of the agent, for towtank-agent and towtank-agent-faults.
package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/klog/v2"

	"towtank/agent/cnicall"
	"towtank/agent/shell"
	"towtank/agent/shell/daemon"
	"towtank/cmd/internal/logflag"
	"towtank/internal/version"
)

// flags are what the command line says.
type flags struct {
	node, settings, kubeconfig string
	runDir, bridge, socket     string
	statusSocket, metrics      string
	stateDir, addressDir, keys string
	cniConfDir, keyFile        string
	gossipPort                 uint16
	faults                     bool
}

// Main runs the command. A program without an injector leaves --faults to the one that has it.
func Main(inject Injector) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := command(inject).ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "towtank-agent:", err)
		stop()
		os.Exit(1)
	}
}

func command(inject Injector) *cobra.Command {
	var f flags
	c := &cobra.Command{
		Use:   "towtank-agent",
		Short: "Wire the Pods, Services and Egresses of one node with Open vSwitch",
		Long: "The agent of one node. It needs the bridge to exist (ovs-vsctl --may-exist add-br br-int) and iptables,\n" +
			"ip6tables, ipset and nft in its PATH. When it ends, what is on the node stays and goes on working.",
		Version: version.String(),
		Args:    cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error {
			if f.faults && inject == nil {
				return execFaults(c.Context())
			}
			return run(c.Context(), f, inject)
		},
	}
	p := c.Flags()
	p.StringVar(&f.node, "node", os.Getenv("NODE_NAME"), "name of the Node; by default $NODE_NAME")
	p.StringVar(&f.settings, "settings", "", "YAML file of settings (docs/configuration.md); none: defaults")
	p.StringVar(&f.metrics, "metrics-address", "",
		"TCP address of /metrics, /healthz and /readyz, such as 127.0.0.1:10352; none: nowhere")
	p.StringVar(&f.kubeconfig, "kubeconfig", "", "kubeconfig file; none: the Pod's service account")
	f.places(p)
	logflag.Add(p)
	p.StringVar(&f.socket, "cni-socket", cnicall.DefaultSocket, "socket that the CNI plugin calls")
	p.StringVar(&f.cniConfDir, "cni-conf-dir", "",
		"directory of the container runtime's network configurations: an Event of the Node tells if another plugin is used")
	p.StringVar(&f.statusSocket, "status-socket", shell.DefaultStatusSocket,
		"socket on which the agent answers questions (towtank-agent status); empty: none")
	p.StringVar(&f.keys, "gossip-keys", "",
		"directory with the gossip keys, as a Secret is mounted: files of 16, 24 or 32 bytes, of which the\n"+
			"first by name encrypts; none: not encrypted")
	p.StringVar(&f.keyFile, "gossip-key", "",
		"file with one gossip key of 16, 24 or 32 bytes; it encrypts, and those of --gossip-keys are understood, too")
	p.Uint16Var(&f.gossipPort, "gossip-port", 10351, "TCP and UDP port of the gossip, on the node's InternalIP")
	p.BoolVar(&f.faults, "faults", false,
		"ask the API server of a scenario before each effect whether it is to fail; needs "+faultsProgram)
	if err := p.MarkHidden("faults"); err != nil {
		panic(err) // never: the only error is that there is no such flag, and it was made two lines above
	}
	c.AddCommand(inspections()...)
	c.AddCommand(uninstall(), preflight())
	c.CompletionOptions.DisableDefaultCmd = true
	return c
}

// places are the flags that say where the agent works on a node.
func (f *flags) places(p *pflag.FlagSet) {
	p.StringVar(&f.runDir, "ovs-run-dir", "/run/openvswitch", "directory of Open vSwitch's sockets")
	p.StringVar(&f.bridge, "bridge", "br-int", "bridge of the Pods")
	p.StringVar(&f.stateDir, "state-dir", "/run/towtank", "directory for what is of no use after a boot")
	p.StringVar(&f.addressDir, "address-dir", "/var/lib/towtank/addresses", "directory of the addresses given to Pods")
}

// options are the places for the daemon.
func (f *flags) options() daemon.Options {
	return daemon.Options{
		Bridge: f.bridge, Database: filepath.Join(f.runDir, "db.sock"),
		OpenFlow: filepath.Join(f.runDir, f.bridge+".mgmt"),
		Control:  filepath.Join(f.runDir, "ovs-vswitchd.pid"), StateDir: f.stateDir, AddressDir: f.addressDir,
		Log: klog.Background(),
	}
}

func uninstall() *cobra.Command {
	var f flags
	c := &cobra.Command{
		Use: "uninstall", Short: "Remove what agents made on this node: no agent may run, and Pods lose their network",
		Args: cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error { return daemon.Uninstall(c.Context(), f.options()) },
	}
	f.places(c.Flags())
	return c
}

func preflight() *cobra.Command {
	var f flags
	var limit time.Duration
	c := &cobra.Command{
		Use:   "preflight",
		Short: "Say what this node lacks for an agent: of its kernel, of Open vSwitch. It writes nothing",
		Args:  cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(c.Context(), limit)
			defer cancel()
			settings, err := daemon.ReadSettings(f.settings)
			if err != nil {
				return err
			}
			o := f.options()
			o.Settings = settings
			return daemon.Preflight(ctx, o)
		},
	}
	f.places(c.Flags())
	c.Flags().StringVar(&f.settings, "settings", "", "the agent's YAML file of settings, which name the tunnel")
	c.Flags().DurationVar(&limit, "timeout", 2*time.Minute, "how long to wait for Open vSwitch")
	return c
}

// While it starts, the agent reads all that there is and keeps most of it: with Go's default a sixth of the processor
// time would go into looking for garbage.
const (
	startGC   = 400 // GOGC, in percent
	startTime = 10 * time.Second
)

// collectLess has garbage collected less often while the agent starts, unless the environment says how often.
func collectLess() {
	if os.Getenv("GOGC") == "" {
		usual := debug.SetGCPercent(startGC)
		time.AfterFunc(startTime, func() { debug.SetGCPercent(usual) })
	}
}

// readKey returns the key of --gossip-key, nil without that flag.
func readKey(file string) ([]byte, error) {
	if file == "" {
		return nil, nil
	}
	key, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("--gossip-key: %w", err)
	}
	if n := len(key); n != 16 && n != 24 && n != 32 {
		return nil, fmt.Errorf("--gossip-key %s: %d bytes: allowed are 16, 24 or 32", file, n)
	}
	return key, nil
}

func run(ctx context.Context, f flags, inject Injector) error {
	collectLess()
	if f.node == "" {
		return errors.New("--node: no name, and NODE_NAME is not set")
	}
	if f.gossipPort == 0 {
		return errors.New("--gossip-port 0: allowed are 1 to 65535")
	}
	settings, err := daemon.ReadSettings(f.settings)
	if err != nil {
		return err
	}
	key, err := readKey(f.keyFile)
	if err != nil {
		return err
	}
	api, err := shell.Connect(f.kubeconfig, "towtank-agent", f.node)
	if err != nil {
		return err
	}
	defer api.Close()
	log := klog.Background()
	var wrap Wrap
	if f.faults {
		if wrap, err = inject(api.Config, log); err != nil {
			return err
		}
	}
	o := f.options()
	o.Node, o.Settings, o.Socket, o.StatusSocket, o.MetricsAddress = f.node, settings, f.socket, f.statusSocket,
		f.metrics
	o.Wrap, o.GossipPort, o.GossipKeys, o.CNIConfDir = wrap, f.gossipPort, f.keys, f.cniConfDir
	o.GossipKey, o.Kube, o.CRD, o.Dynamic, o.Recorder = key, api.Kube, api.CRD, api.Dynamic, api.Recorder
	o.Ready = func() { log.Info("Ready for calls", "node", f.node, "socket", f.socket) }
	return daemon.Run(ctx, o)
}
