// Package small stands for a user's test. See TestSmallUserCompilesLittle.
package small

import (
	"towtank/sim"
	"towtank/tank"
)

// Start reaches the types of the tank, the simulator and the agent.
func Start(t tank.T, w *sim.World) *tank.Tank { return tank.Start(t, tank.Seed(w.Events())) }
