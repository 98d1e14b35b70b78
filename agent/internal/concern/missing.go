package concern

import "towtank/agent/internal/reads"

// missingCache caches the result of Missing for one kind, because the loop calls Missing several times per iteration.
type missingCache struct {
	source string
	valid  bool
	reader *reads.Reader
	// ports has the names of the gateway and tunnel ports that the result was computed with. They must be compared
	// explicitly, because they are not in any table and change when the agent takes over another plugin's node.
	ports [2]string
}

// Missing returns the first source in the kind's Units.Needs that has not synced, or "" if all have. It is meant for
// the loop: a unit or rule that calls it does not run again when the result changes.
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

// bindingOrFirst returns the binding of kind. For an unknown kind it returns the concern's first binding, or nil if the
// concern has none.
func (c *Concern) bindingOrFirst(kind string) *binding {
	if b := c.binding(kind); b != nil || len(c.kinds) == 0 {
		return b
	}
	return c.kinds[0]
}
