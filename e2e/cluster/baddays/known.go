//go:build linux

package main

import (
	"fmt"
	"io"
	"strings"
)

// limit identifies one comparison between Towtank and kube-proxy. The field day names a failure test, such as "reboot".
// The field metric is lossLimit for lost traffic, or else the name of a measurement, such as "until all are ready".
type limit struct{ day, metric string }

const lossLimit = "loss"

// failure is a comparison in which Towtank did worse than allowed, usually relative to kube-proxy.
type failure struct {
	limit
	// value is Towtank's result, in the unit of the measure. Loss is given in seconds of a stream's traffic.
	value float64
	text  string
}

// knownFailures lists the comparisons with kube-proxy that Towtank is known to fail on a machine with two cores. Each
// value is the highest result that is still tolerated. README.md gives the causes.
var knownFailures = map[limit]float64{
	{"crowd", "until all are ready"}:   135,
	{"crowd", "until all are deleted"}: 135,
	{"churn", lossLimit}:               2,
	{"ovs_pod", lossLimit}:             4,
}

// checkFailures returns an error that lists the unexpected failures, or nil if there are none. A failure is expected if
// its result is within the bound in knownFailures. Expected failures are only printed to w.
func checkFailures(w io.Writer, failures []failure) error {
	var unknown []string
	for _, f := range failures {
		if bound, known := knownFailures[f.limit]; known && f.value <= bound {
			fmt.Fprintln(w, "known failure:", f.text)
		} else {
			unknown = append(unknown, f.text)
		}
	}
	if len(unknown) > 0 {
		return fmt.Errorf("worse than with kube-proxy:\n  %s", strings.Join(unknown, "\n  "))
	}
	return nil
}
