package cli

import (
	"errors"
	"fmt"
	"os"

	"towtank/scenarios/report/capture"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// startCapture creates the given packet capture file. It adds a hook to the run options o, which writes every simulated
// frame to that file. The caller must call closeFile after the run.
func startCapture(file string, o *runner.Options) (closeFile func() error, err error) {
	f, err := os.Create(file)
	if err != nil {
		return nil, invalidf("--pcap: %w", err)
	}
	c := capture.New(f)
	next := o.Hook
	o.Hook = func(w *sim.World) {
		w.Capture(c.Frame)
		if next != nil {
			next(w)
		}
	}
	return func() error {
		if err := errors.Join(c.Close(), f.Close()); err != nil {
			return fmt.Errorf("--pcap: %w", err)
		}
		return nil
	}, nil
}
