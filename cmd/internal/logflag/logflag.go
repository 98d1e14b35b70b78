// Package logflag gives the daemons their flag for the log level.
package logflag

import (
	"flag"

	"github.com/spf13/pflag"
	"k8s.io/klog/v2"
)

// Add adds --log-level, and -v as Kubernetes' programs have it.
func Add(to *pflag.FlagSet) {
	var all flag.FlagSet
	klog.InitFlags(&all)
	f := pflag.PFlagFromGoFlag(all.Lookup("v"))
	f.Name = "log-level"
	f.Usage = "how much is logged: 2 adds denied connections and retries, 6 each request to the API"
	to.AddFlag(f)
}
