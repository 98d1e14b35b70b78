package pods

import (
	"towtank/agent/reads"
	"towtank/agent/state"
)

// The userspace datapath binds a port to a link when the port is added. If the link is deleted and the agent creates it
// again, the port keeps its number, but stays bound to the old link and carries nothing. The agent therefore removes
// such a port, and adds it again. The kernel datapath does that by itself.

// portBinding says whether the OVS port of a sandbox is bound to the present link.
type portBinding int

const (
	portNew     portBinding = iota // the link has not appeared yet
	portBound                      // the port belongs to the present link
	portUnbound                    // the link is gone
	portStale                      // there is a new link, so the port must be removed
)

// portBindings has the portBinding of each sandbox, by unit.
type portBindings struct {
	view   *state.View
	byUnit reads.Mutable[string, portBinding]
}

// update advances the portBinding of the named sandbox.
func (b portBindings) update(unit string) {
	s := b.view.Sandboxes.Get(unit)
	if s == nil || b.view.InKernel() {
		b.byUnit.Delete(unit)
		return
	}
	switch was := b.byUnit.Peek(unit); {
	case !b.view.Links.Has(s.HostIf):
		if was != portNew {
			b.byUnit.Set(unit, portUnbound)
		}
	case (was == portUnbound || was == portStale) && b.view.OFPorts.Has(s.HostIf):
		b.byUnit.Set(unit, portStale)
	default:
		b.byUnit.Set(unit, portBound)
	}
}

func (b portBindings) isStale(unit string) bool { return b.byUnit.Get(unit) == portStale }
