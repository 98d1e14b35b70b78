// Package logflag defines the log level flag that the agent and the controller share.
package logflag

import (
	"flag"

	"github.com/spf13/pflag"
	"k8s.io/klog/v2"
)

// Add registers klog's verbosity flag as --log-level, with the shorthand -v that Kubernetes programs use.
func Add(to *pflag.FlagSet) {
	var all flag.FlagSet
	klog.InitFlags(&all)
	f := pflag.PFlagFromGoFlag(all.Lookup("v"))
	f.Name = "log-level"
	f.Usage = "how much is logged: 2 adds denied connections and retries, 6 each request to the API"
	to.AddFlag(f)
}
