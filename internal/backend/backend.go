// Package backend says where the scenarios of a test process run. spec.On sets it.
package backend

import (
	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// Run runs a file somewhere else than in the simulator; nil: there.
var Run func(*lang.File, scenarios.Options, scenarios.Observer) (scenarios.End, error)
