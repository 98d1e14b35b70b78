package incluster

import (
	"errors"
	"fmt"

	"towtank/agent/observe/flowrecord"
	"towtank/datapath"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/dns"
)

// A cluster offers no way to do what these methods of runner.Tank ask for. The backend skips the steps and files that
// would call them, before they run.

var errUnsupported = fmt.Errorf("%w in a real cluster", errors.ErrUnsupported)

func (*tank) Ask(runner.Flow, dns.Exchange) (sim.Result, error) { return sim.Result{}, errUnsupported }

// Publish does nothing, because no server of the scenario answers DNS queries.
func (*tank) Publish(dns.Zone) error { return nil }

func (*tank) Forge(_, _ runner.Machine, _ bool) (bool, error) { return false, errUnsupported }

func (*tank) Connections(string, flowrecord.Query) (flowrecord.Page, error) {
	return flowrecord.Page{}, errUnsupported
}

func (*tank) Conntrack(string, []uint16) ([]datapath.ConntrackEntry, error) {
	return nil, errUnsupported
}

func (*tank) FaultHits(string) []int { return nil }
