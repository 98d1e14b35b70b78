package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/diagnose/observe"
	"towtank/internal/remote"
	"towtank/lib/escape"
)

// observeOptions holds the flags of towtank observe.
type observeOptions struct {
	clusterOptions
	url      string
	filter   observe.Filter
	verdicts []string
	dropped  bool

	last            int
	follow, json    bool
	duration        time.Duration
	save            string
	view, noBrowser bool
	port            int
}

// watches reports whether towtank observe keeps following new connections after it has read the existing records. This
// is the case with --follow, --view or --for. During such a watch, the nodes record allowed connections as well as
// denied ones.
func (o *observeOptions) watches() bool { return o.follow || o.view || o.duration > 0 }

// newObserve returns the command towtank observe, which shows the connections in a cluster.
func newObserve(t *terminal) *cobra.Command {
	var o observeOptions
	c := &cobra.Command{
		Use:   "observe [POD|svc/SERVICE]",
		Short: "Show the connections that happen in a cluster",
		Long: `Print one line for each new connection in a real cluster, or in that of towtank serve: the client, the
server, the Service, the verdict and the policy that decided. POD is the name of a Pod or of its
workload. Names may have a namespace, as in shop/web and svc/shop/web.

Nodes always record denied connections. They record allowed ones while this command watches them
(-f, --for, --view) and for a minute after that, or always with the setting flowLog: all. A connection
that was already open is not seen.

Exit status: 0 at least one node was read; 2 invalid arguments; 3 no cluster, no agent, or missing
permissions.`,
		Example: `  towtank observe -f -n shop
  towtank observe --dropped svc/shop/db
  towtank observe --for 10m --save seen.json
  towtank observe --view`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.json && o.watches() && !cmd.Flags().Changed("last") {
				o.last = 0 // a few old records would make the recording look longer than it is
			}
			if err := o.check(args); err != nil {
				return err
			}
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			cluster, err := o.cluster(ctx)
			if err != nil {
				return err
			}
			return t.observe(ctx, stop, &o, cluster)
		},
	}
	f := c.Flags()
	f.StringVarP(&o.filter.Namespace, "namespace", "n", "", "only connections of this `namespace` (default: all)")
	f.StringSliceVar(&o.verdicts, "verdict", nil, "only these `verdicts`: allowed, audited, dropped, rejected")
	f.BoolVar(&o.dropped, "dropped", false, "the same as --verdict audited,dropped,rejected")
	f.BoolVarP(&o.follow, "follow", "f", false, "print new connections until you press Ctrl-C")
	f.DurationVar(&o.duration, "for", 0, "like --follow, but stop after this `duration`")
	f.IntVar(&o.last, "last", 50, "print this many earlier connections first; -1 prints all that the nodes have")
	f.BoolVar(&o.json, "json", false, "print JSON lines")
	f.StringVar(&o.save, "save", "", "write the counts of connections to this `file`, for try --seen and suggest")
	f.BoolVar(&o.view, "view", false, "show a live map in a browser")
	f.IntVar(&o.port, "port", 0, "port of the map (default: any free port)")
	f.BoolVar(&o.noBrowser, "no-browser", false, "print the map's address without opening a browser")
	f.StringVar(&o.url, "url", "", "the `URL` that towtank serve printed (default: $TOWTANK_URL, if no agent runs)")
	o.flags(c)
	return c
}

// check validates the options. It also fills in o.filter from --verdict, --dropped and the Pod or Service in args.
func (o *observeOptions) check(args []string) error {
	all := []flowrecord.Verdict{flowrecord.Allowed, flowrecord.Audited, flowrecord.Dropped, flowrecord.Rejected}
	for _, v := range o.verdicts {
		if !slices.Contains(all, flowrecord.Verdict(v)) {
			return invalidf("--verdict: found %q, allowed: allowed, audited, dropped, rejected", v)
		}
		o.filter.Verdicts = append(o.filter.Verdicts, flowrecord.Verdict(v))
	}
	if o.dropped {
		o.filter.Verdicts = append(o.filter.Verdicts, all[1:]...)
	}
	if o.duration < 0 {
		return invalidf("--for: found %s, allowed: a positive duration", o.duration)
	}
	if err := checkOutput("--save", o.save, o.kubeconfig); err != nil {
		return err
	}
	if len(args) == 0 {
		return nil
	}
	parts := strings.Split(args[0], "/")
	name := &o.filter.Pod
	if len(parts) > 1 && (parts[0] == "svc" || parts[0] == "service") {
		parts = parts[1:]
		name = &o.filter.Service
	} else if len(parts) > 1 && parts[0] == "pod" {
		parts = parts[1:]
	}
	if len(parts) > 2 || slices.Contains(parts, "") {
		return invalidf("found %q, allowed: POD, NAMESPACE/POD, svc/SERVICE, svc/NAMESPACE/SERVICE", args[0])
	}
	if len(parts) == 2 {
		if o.filter.Namespace != "" && o.filter.Namespace != parts[0] {
			return invalidf("%s is not in the namespace of -n, %s",
				escape.Word(args[0]), escape.Word(o.filter.Namespace))
		}
		o.filter.Namespace = parts[0]
	}
	*name = parts[len(parts)-1]
	return nil
}

// cluster opens the cluster that towtank observe reads. It uses the first of these that applies:
//   - The simulated cluster of towtank serve at --url, if that flag is set.
//   - The cluster of the kubeconfig, if it has Towtank's agent Pods.
//   - The simulated cluster at $TOWTANK_URL, if neither --kubeconfig nor --context is set.
//
// The last case exists because the kubeconfig may point to towtank serve, whose cluster has no agent Pods. Any other
// failure to open the kubeconfig's cluster is an error.
func (o *observeOptions) cluster(ctx context.Context) (observe.Cluster, error) {
	address := o.url
	if address == "" {
		s, err := o.open(ctx)
		if err == nil {
			return s.Observed(), nil
		}
		address = os.Getenv("TOWTANK_URL")
		if address == "" || !errors.Is(err, remote.ErrNoAgent) ||
			o.clusterOptions != (clusterOptions{}) {
			return nil, err
		}
	}
	return openServed(ctx, address)
}
