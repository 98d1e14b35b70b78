package concern

import "towtank/agent/internal/reads"

// missingCache is the last answer of Missing for a kind. The loop asks several times in each turn.
type missingCache struct {
	source string
	valid  bool
	reader *reads.Reader
	// ports are the names of the gateway and tunnel ports. They are in no table, and a takeover changes them.
	ports [2]string
}

// Missing returns the source that the units of a kind wait for, "" if there is none. It is for the loop: a reader that
// calls it is not told of changes.
func Missing(c *Concern, kind string) string {
	b := c.bindingOrFirst(kind)
	v := c.state.View
	if b == nil {
		return ""
	}
	m := &b.missing
	if m.reader == nil {
		m.reader = reads.NewReader(func() { m.valid = false })
	}
	if ports := [2]string{v.Cfg.ToHost.Name, v.Cfg.ToNodes.Name}; !m.valid || m.ports != ports {
		c.state.Graph.Run(m.reader, func() { m.source = v.Missing(b.needs...) })
		m.valid = true
		m.ports = ports
	}
	return m.source
}

// Ready reports whether the sources of a kind are synced.
func (c *Concern) Ready(kind string) bool {
	b := c.bindingOrFirst(kind)
	return b == nil || c.state.View.Synced(b.needs...)
}

// bindingOrFirst returns the binding of a kind, or else the concern's first one.
func (c *Concern) bindingOrFirst(kind string) *binding {
	if b := c.binding(kind); b != nil || len(c.kinds) == 0 {
		return b
	}
	return c.kinds[0]
}
