//go:build linux

// Package agentcmd implements the command line that towtank-agent and towtank-agent-faults share. The root command runs
// the agent of one node, and the subcommands inspect, check or uninstall it. Start reading at Main.
package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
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
	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/agent/shell/daemon"
	"towtank/cmd/internal/logflag"
	"towtank/cmd/internal/reexec"
	"towtank/lib/version"
)

// flags holds the values of the command-line flags.
type flags struct {
	node, settings, kubeconfig string
	runDir, bridge, socket     string
	statusSocket, metrics      string
	stateDir, addressDir, keys string
	cniConfDir, keyFile        string
	gossipPort                 uint16
	faults                     bool
}

// Main runs the agent's command line, and exits with status 1 on an error. A program without fault injection passes a
// nil Injector. If such a program is started with --faults, it replaces itself with the program towtank-agent-faults.
func Main(inject Injector) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := command(inject).ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "towtank-agent:", err)
		stop()
		os.Exit(1)
	}
}

// command returns the root command, which runs the agent, with its subcommands.
func command(inject Injector) *cobra.Command {
	var f flags
	c := &cobra.Command{
		Use:   "towtank-agent",
		Short: "Run the network of one node: Pods, Services, Egresses and policies",
		Long: "Run the agent of one node. The bridge must exist (ovs-vsctl --may-exist add-br br-int), and\n" +
			"iptables, ip6tables, ipset and nft must be in the PATH. Traffic keeps flowing when the agent exits.",
		Version: version.String(),
		Args:    cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error {
			if f.faults && inject == nil {
				return execFaults(c.Context())
			}
			return reexec.IfNeeded(c.Context(), run(c.Context(), f, inject))
		},
	}
	p := c.Flags()
	p.StringVar(&f.node, "node", os.Getenv("NODE_NAME"), "name of the Node (default: $NODE_NAME)")
	p.StringVar(&f.settings, "settings", "", "optional YAML file of settings; see docs/reference/settings.md")
	p.StringVar(&f.metrics, "metrics-address", "",
		"TCP address of /metrics, /healthz and /readyz, such as 127.0.0.1:10352 (default: not served)")
	p.StringVar(&f.kubeconfig, "kubeconfig", "", "kubeconfig file (default: the Pod's service account)")
	f.addLocationFlags(p)
	logflag.Add(p)
	p.StringVar(&f.socket, "cni-socket", cnicall.DefaultSocket, "socket that the CNI plugin calls")
	p.StringVar(&f.cniConfDir, "cni-conf-dir", "",
		"the runtime's CNI configuration directory; an Event on the Node warns if another plugin comes first")
	p.StringVar(&f.statusSocket, "status-socket", shell.DefaultStatusSocket,
		"socket for towtank-agent status and similar commands; empty disables it")
	p.StringVar(&f.keys, "gossip-keys", "",
		"directory of gossip keys, such as a mounted Secret: files of 16, 24 or 32 bytes. The first file\n"+
			"by name encrypts. Either this flag or --gossip-key is required")
	p.StringVar(&f.keyFile, "gossip-key", "",
		"file with one gossip key of 16, 24 or 32 bytes; it encrypts, and --gossip-keys still decrypt")
	p.Uint16Var(&f.gossipPort, "gossip-port", 10351, "TCP and UDP port of the gossip, on the node's uplink")
	p.BoolVar(&f.faults, "faults", false,
		"ask the API server of a scenario before each effect whether it is to fail; needs "+faultsProgram)
	if err := p.MarkHidden("faults"); err != nil {
		panic(err) // unreachable: MarkHidden fails only for an unknown flag, and this flag is defined just above
	}
	c.AddCommand(inspectCommands()...)
	c.AddCommand(uninstall(), preflight())
	c.CompletionOptions.DisableDefaultCmd = true
	return c
}

// addLocationFlags registers the flags that name the bridge and the directories that the agent uses on a node.
func (f *flags) addLocationFlags(p *pflag.FlagSet) {
	p.StringVar(&f.runDir, "ovs-run-dir", "/run/openvswitch", "directory of Open vSwitch's sockets")
	p.StringVar(&f.bridge, "bridge", "br-int", "bridge of the Pods")
	p.StringVar(&f.stateDir, "state-dir", "/run/towtank", "directory for state that need not survive a reboot")
	p.StringVar(&f.addressDir, "address-dir", "/var/lib/towtank/addresses",
		"directory that stores the IP addresses allocated to Pods")
}

// daemonOptions returns daemon options that contain the logger, the bridge's name, and the paths of the Open vSwitch
// sockets and state directories. It takes the name and paths from the flags that addLocationFlags registers.
func (f *flags) daemonOptions() daemon.Options {
	return daemon.Options{
		Bridge: f.bridge, Database: filepath.Join(f.runDir, "db.sock"),
		OpenFlow: filepath.Join(f.runDir, f.bridge+".mgmt"),
		Control:  filepath.Join(f.runDir, "ovs-vswitchd.pid"), StateDir: f.stateDir, AddressDir: f.addressDir,
		Log: klog.Background(),
	}
}

// uninstall returns the command that removes Towtank from this node.
func uninstall() *cobra.Command {
	var f flags
	c := &cobra.Command{
		Use: "uninstall", Short: "Remove Towtank from this node; stop the agent first. Pods lose their network",
		Args: cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error { return daemon.Uninstall(c.Context(), f.daemonOptions()) },
	}
	f.addLocationFlags(c.Flags())
	return c
}

// preflight returns the command that checks this node's kernel and Open vSwitch.
func preflight() *cobra.Command {
	var f flags
	var limit time.Duration
	c := &cobra.Command{
		Use:   "preflight",
		Short: "Check this node's kernel and Open vSwitch without changing anything",
		Args:  cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(c *cobra.Command, _ []string) error {
			ctx, cancel := context.WithTimeout(c.Context(), limit)
			defer cancel()
			settings, err := settings.Read(f.settings)
			if err != nil {
				return err
			}
			o := f.daemonOptions()
			o.Settings = settings
			return daemon.Preflight(ctx, o)
		},
	}
	f.addLocationFlags(c.Flags())
	c.Flags().StringVar(&f.settings, "settings", "", "the agent's settings file, which names the tunnel type")
	c.Flags().DurationVar(&limit, "timeout", 2*time.Minute, "how long to wait for Open vSwitch")
	return c
}

// For the first startupDuration, the agent runs with GOGC set to startupGCPercent. During startup the agent loads all
// its state and keeps most of it, so garbage collection frees little. With Go's default GOGC, the collector would use a
// sixth of the CPU time.
//
// Afterwards, the agent creates little garbage. With the default, that garbage would still grow as large as the state.
const (
	startupGCPercent = 400 // GOGC, in percent
	startupDuration  = 10 * time.Second
	steadyGCPercent  = 50 // GOGC after startupDuration
)

// tuneGC makes the garbage collector run less often for the first startupDuration, and more often afterwards. It does
// nothing if the environment sets GOGC.
func tuneGC() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(startupGCPercent)
		time.AfterFunc(startupDuration, func() { debug.SetGCPercent(steadyGCPercent) })
	}
}

// readGossipKey reads the encryption key for the agents' gossip from the file that --gossip-key names. The key must
// have 16, 24 or 32 bytes. readGossipKey returns nil if the file name is empty.
func readGossipKey(file string) ([]byte, error) {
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

// run validates the flags, connects to the API server, and runs the agent until it fails or ctx is cancelled.
func run(ctx context.Context, f flags, inject Injector) error {
	tuneGC()
	if f.node == "" {
		return errors.New("--node is required if NODE_NAME is not set")
	}
	if f.gossipPort == 0 {
		return errors.New("--gossip-port 0: allowed are 1 to 65535")
	}
	settings, err := settings.Read(f.settings)
	if err != nil {
		return err
	}
	log := klog.Background()
	log.Info("Starting the agent", "version", version.Source(), "node", f.node, "settings", klog.Format(settings))
	for _, note := range settings.RetiredNotes {
		log.Info("Warning: the setting " + note)
	}
	if f.keys == "" && f.keyFile == "" {
		return errors.New("--gossip-keys or --gossip-key is required, because anyone could read and forge gossip " +
			"without a key; to create one: head -c 32 /dev/urandom >FILE")
	}
	key, err := readGossipKey(f.keyFile)
	if err != nil {
		return err
	}
	api, err := shell.Connect(f.kubeconfig, "towtank-agent", f.node)
	if err != nil {
		return err
	}
	defer api.Close()
	o := f.daemonOptions()
	if server, err := url.Parse(api.Config.Host); err == nil {
		o.APIServer, _ = netip.ParseAddrPort(server.Host) // stays invalid if the host is a DNS name
	}
	if f.faults {
		if o.Thresholds, err = readThresholds(); err != nil {
			return err
		}
		if o.Wrap, err = inject(api.Config, log); err != nil {
			return err
		}
	}
	o.Node = f.node
	o.Settings = settings
	o.Socket = f.socket
	o.StatusSocket = f.statusSocket
	o.MetricsAddress = f.metrics
	o.GossipPort = f.gossipPort
	o.GossipKeys = f.keys
	o.CNIConfDir = f.cniConfDir
	o.GossipKey = key
	o.Kube = api.Kube
	o.CRD = api.CRD
	o.Dynamic = api.Dynamic
	o.Recorder = api.Recorder
	o.Ready = func() { log.Info("Ready for CNI requests", "node", f.node, "socket", f.socket) }
	return daemon.Run(ctx, o)
}
