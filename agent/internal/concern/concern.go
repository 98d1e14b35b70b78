// Package concern binds kinds of units to the functions that render them. A unit is rendered when its key comes to its
// table or leaves it, and again when anything has changed that its last rendering read.
package concern

import (
	"errors"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// Concern is one part of the agent, as the loop calls it. It implements tables.Concern.
type Concern struct {
	env     *tables.Env
	state   *state.State
	hooks   Hooks
	kinds   []*binding
	readers map[string]*reads.Reader // by unit
}

// Hooks are for what a concern does besides rendering. Each may be nil. None marks a unit: they write tables.
type Hooks struct {
	// Restore reads what is on the node at the start, before anything is rendered.
	Restore func(dump []datapath.Object)
	// Event takes an event that is in the tables already; old is the previous version of an object.
	Event func(ev any, old runtime.Object)
	// Advance is called at the end of every turn.
	Advance func()
	// Holds reports whether the node has something that another one is to take over.
	Holds func() bool
}

// Units says how the units of a kind come about. Keys and Render are needed.
type Units[K comparable] struct {
	// Keys are the tables whose keys are units.
	Keys []reads.Keyed[K]
	// Needs are the sources without which no unit is rendered, and nothing of the kind is deleted: see state.Missing.
	Needs []string
	// Waits, of a guard, returns a source that is needed only now and then, if it is needed and missing.
	Waits func() string
	// Spares, of a guard, reports whether a guarded unit may get its flows while the guards wait for such a source.
	Spares func(unit string) bool
	// Allocate gives a unit the identifiers that it has for itself, before each rendering.
	Allocate func(K)
	// Render adds what a unit wants. It is pure: it reads tables, and panics if it writes one. It is also called for a
	// key that has gone.
	Render func(l *pipeline.List, key K) datapath.Precedence
	// Urgent, of a paced kind, reports whether the units that are dirty cannot wait this time.
	Urgent func() bool
	// Realised is called when all that a unit wants is there, Refused when the node refused one of its objects.
	Realised func(K)
	Refused  func(K, error)
	// About returns the Kubernetes objects that a unit is there for, as kind/key, if its name does not say so.
	About func(K) []string
}

// binding is Units by the names of units.
type binding struct {
	kind     *unit.Kind
	needs    []string
	waits    func() string
	spares   func(unit string) bool
	urgent   func() bool
	exists   func(name string) bool
	allocate func(name string)
	render   func(l *pipeline.List, name string) datapath.Precedence
	realised func(name string)
	refused  func(name string, err error)
	about    func(name string) []string
	missing  missingCache
}

// New returns a concern without units.
func New(env *tables.Env, hooks Hooks) *Concern {
	state.Of(env).Live = true
	return &Concern{env: env, state: state.Of(env), hooks: hooks, readers: map[string]*reads.Reader{}}
}

// Of returns the Concern of a public type that embeds one.
func Of(c tables.Concern) *Concern { return c.(interface{ concern() *Concern }).concern() }

func (c *Concern) concern() *Concern { return c }

// Bind gives a concern the units of a kind.
func Bind[K comparable](c *Concern, kind unit.Keyed[K], u Units[K]) {
	optional := func(f func(K)) func(string) {
		return func(name string) {
			if f != nil {
				f(kind.Key(name))
			}
		}
	}
	c.kinds = append(c.kinds, &binding{
		kind: kind.Kind, needs: u.Needs, waits: u.Waits, spares: u.Spares, urgent: u.Urgent,
		allocate: optional(u.Allocate), realised: optional(u.Realised),
		render: func(l *pipeline.List, name string) datapath.Precedence { return u.Render(l, kind.Key(name)) },
		exists: func(name string) bool {
			for _, t := range u.Keys {
				if t.Holds(kind.Key(name)) {
					return true
				}
			}
			return false
		},
		refused: func(name string, err error) {
			if u.Refused != nil {
				u.Refused(kind.Key(name), err)
			}
		},
		about: func(name string) []string {
			if u.About == nil {
				return nil
			}
			return u.About(kind.Key(name))
		},
	})
	for _, t := range u.Keys {
		t.OnKey(func(k K) { c.env.Dirty(kind.Of(k)) })
	}
}

// In returns the value of Units.Keys.
func In[K comparable](tables ...reads.Keyed[K]) []reads.Keyed[K] { return tables }

// Only returns the value of Units.Keys for a kind that has one unit, from when the node has been read.
func Only(env *tables.Env) []reads.Keyed[string] {
	s := state.Of(env)
	keys := reads.NewTable[string, bool](s.Graph)
	s.Graph.Rule(func() { keys.Put(unit.Only, true, s.View.Synced(state.Restored)) })
	return In(keys.Keyed)
}

// Settled reports whether a unit is rendered and realised. The reader is told when it is realised or refused next.
func Settled(env *tables.Env, name string) bool {
	state.Of(env).Units.Read(name)
	return env.IsClean(name) && env.Store.Realised(name)
}

// OnNode returns a function that reports whether an object is known to be on the node. No reader is told of that: it is
// for units that keep what an earlier rendering, or an earlier agent, has put there.
func OnNode(env *tables.Env) func(datapath.Object) bool {
	return func(o datapath.Object) bool { return env.Store.Known(o.Key()) != nil }
}

// Pipeline returns the getter of what the pipeline needs to know of the node.
func Pipeline(env *tables.Env) func() *pipeline.Node {
	return reads.Derive(state.Of(env).Graph, func() *pipeline.Node { return pipeline.Of(env.Tables) })
}

func (c *Concern) binding(kind string) *binding {
	for _, b := range c.kinds {
		if b.kind.Name == kind {
			return b
		}
	}
	return nil
}

func (c *Concern) bindingOf(name string) *binding { return c.binding(unit.KindOf(name).Name) }

// Kinds returns the kinds of units that the concern renders.
func (c *Concern) Kinds() (names []string) {
	for _, b := range c.kinds {
		names = append(names, b.kind.Name)
	}
	return names
}

// Waits returns what the units of a kind wait for besides, see Units.Waits.
func Waits(c *Concern, kind string) string {
	if b := c.binding(kind); b.waits != nil {
		return b.waits()
	}
	return ""
}

// Spares reports whether the guards of a kind let a guarded unit go ahead, see Units.Spares.
func Spares(c *Concern, kind, guarded string) bool {
	b := c.binding(kind)
	return b.spares != nil && b.spares(guarded)
}

// Urgent reports whether the dirty units of a paced kind cannot wait, see Units.Urgent.
func Urgent(c *Concern, kind string) bool {
	b := c.binding(kind)
	return b.urgent != nil && b.urgent()
}

// Restore reads what is on the node at the start.
func (c *Concern) Restore(dump []datapath.Object) {
	if c.hooks.Restore != nil {
		c.hooks.Restore(dump)
	}
	c.state.SetRestored()
}

// Handle takes an event that is in the tables already; old is the previous version of an object.
func (c *Concern) Handle(ev any, old runtime.Object) {
	if c.hooks.Event != nil {
		c.hooks.Event(ev, old)
	}
}

// Render returns what a unit wants, and records what that depends on.
func (c *Concern) Render(name string) tables.Rendering {
	b := c.bindingOf(name)
	g := c.state.Graph
	if b == nil {
		return tables.Rendering{}
	}
	r := c.readers[name]
	if r == nil {
		r = reads.NewReader(func() { c.env.Dirty(name) })
		c.readers[name] = r
	}
	l := &pipeline.List{}
	var rank datapath.Precedence
	g.Run(r, func() {
		b.allocate(name)
		g.Pure(func() { rank = b.render(l, name) })
	})
	if !b.exists(name) {
		r.Forget()
		delete(c.readers, name)
	}
	return l.Rendering(rank)
}

// Realised is called when everything that a unit wants is there, or all of it is gone.
func (c *Concern) Realised(name string) {
	if b := c.bindingOf(name); b != nil {
		b.realised(name)
		c.state.Refusals.Delete(name)
		c.state.Units.Changed(name)
	}
}

// Refused is called when an object of a unit was refused.
func (c *Concern) Refused(name string, err error) {
	if b := c.bindingOf(name); b != nil {
		b.refused(name, err)
		for errors.Unwrap(err) != nil {
			err = errors.Unwrap(err) // without the object: each version of it would be another reason
		}
		c.state.Refusals.Set(name, err.Error())
		c.state.Units.Changed(name)
	}
}

// Advance is called at the end of every turn.
func (c *Concern) Advance() {
	if c.hooks.Advance != nil {
		c.hooks.Advance()
	}
}

// Holds reports whether the node has something that another one is to take over.
func Holds(c *Concern) bool { return c.hooks.Holds != nil && c.hooks.Holds() }

// About returns the Kubernetes objects that a unit is there for, see Units.About.
func About(c *Concern, name string) []string {
	if b := c.bindingOf(name); b != nil {
		return b.about(name)
	}
	return nil
}

// Prepare brings all that is derived in line with the tables.
func (c *Concern) Prepare() { c.state.Graph.Settle() }

// Provide gives a unit its identifiers.
//
// Deprecated: Render does.
func (c *Concern) Provide(name string) {
	if b := c.bindingOf(name); b != nil {
		b.allocate(name)
	}
}
