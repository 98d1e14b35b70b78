//go:build linux

package main

import (
	"fmt"
	"io"
	"strings"
)

// limit is one comparison with kube-proxy on one day: lossLimit, or the name of a measure.
type limit struct{ day, metric string }

const lossLimit = "loss"

// failure is a limit that Towtank has exceeded.
type failure struct {
	limit
	// value is in the unit of the measure. A loss is in seconds of a stream's traffic.
	value float64
	text  string
}

// knownFailures are the limits that Towtank exceeds on two cores, each with the value up to which that is expected. The page
// gives the causes.
var knownFailures = map[limit]float64{
	{"crowd", "until all are ready"}:   135,
	{"crowd", "until all are deleted"}: 135,
	{"churn", lossLimit}:               2,
	{"ovs_pod", lossLimit}:             4,
}

// checkFailures prints the known failures, and returns the others as an error.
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
