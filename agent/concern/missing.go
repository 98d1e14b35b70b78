package concern

import "towtank/agent/reads"

// missingCache caches the result of the function Missing for one kind of unit, because the agent's loop calls Missing
// several times per iteration.
type missingCache struct {
	source string
	valid  bool
	reader *reads.Reader
	// ports has the names of the gateway and tunnel ports that the result was computed with. They must be compared
	// explicitly, because they are not in any table and change when the agent takes over another plugin's node.
	ports [2]string
}

// Missing returns the first input, such as a watch, that the given kind of unit needs (Units.Needs) and that has not
// synced. It returns "" if all have synced. Missing is meant for the agent's loop: it records no dependency, so a
// rendering that calls it is not repeated when the result changes.
func (c *Concern) Missing(kind string) string {
	b := c.bindingOrFirst(kind)
	v := c.env.View
	if b == nil {
		return ""
	}
	m := &b.missing
	if m.reader == nil {
		m.reader = reads.NewReader(func() { m.valid = false })
	}
	if ports := [2]string{v.Cfg.ToHost.Name, v.Cfg.ToNodes.Name}; !m.valid || m.ports != ports {
		c.env.Graph.Run(m.reader, func() { m.source = v.Missing(b.needs...) })
		m.valid = true
		m.ports = ports
	}
	return m.source
}

// Ready reports whether all inputs that the given kind of unit needs (Units.Needs), such as watches, have synced.
func (c *Concern) Ready(kind string) bool {
	b := c.bindingOrFirst(kind)
	return b == nil || c.env.View.Synced(b.needs...)
}

// bindingOrFirst returns the functions that Bind has registered for the given kind of unit. For an unknown kind, it
// returns the binding that was registered first, or nil if there is none.
func (c *Concern) bindingOrFirst(kind string) *binding {
	if b := c.binding(kind); b != nil || len(c.kinds) == 0 {
		return b
	}
	return c.kinds[0]
}
