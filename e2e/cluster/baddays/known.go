//go:build linux

package main

import (
	"fmt"
	"io"
	"strings"
)

// limit identifies one comparison with kube-proxy: the name of a day, and a metric, which is lossLimit or the name of a
// measure.
type limit struct{ day, metric string }

const lossLimit = "loss"

// failure is a limit that Towtank has exceeded.
type failure struct {
	limit
	// value is Towtank's result, in the unit of the measure. Loss is given in seconds of a stream's traffic.
	value float64
	text  string
}

// knownFailures maps each limit that Towtank is known to exceed on two cores to the highest value that is tolerated.
// docs/reference/bad-days.md gives the causes.
var knownFailures = map[limit]float64{
	{"crowd", "until all are ready"}:   135,
	{"crowd", "until all are deleted"}: 135,
	{"churn", lossLimit}:               2,
	{"ovs_pod", lossLimit}:             4,
}

// checkFailures prints to w the failures that knownFailures tolerates, and returns an error that lists all others.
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
