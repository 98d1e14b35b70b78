// Package concern connects each kind of unit to the function that renders it. A unit is a piece of the agent's work,
// such as one Service port, and to render a unit is to compute its flows, routes and other objects. A unit is rendered
// when its key is added to or removed from its table, and again whenever a row that its last rendering read has
// changed. Start with Units and Bind.
package concern

import (
	"errors"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Concern is the part of the agent that handles one feature, such as Services or policies. It divides the feature into
// units, and renders each from the tables. The agent's loop never calls its methods concurrently.
type Concern struct {
	env     *Env
	hooks   Hooks
	kinds   []*binding
	readers map[string]*reads.Reader // by unit
}

// Hooks are optional callbacks for the work that a part of the agent (a Concern) does besides computing its desired
// flows and routes. A hook never requests that computation directly; it writes to the tables that the computation
// reads.
type Hooks struct {
	// Restore receives the objects found on the node when the agent starts, before any unit is rendered.
	Restore func(dump []datapath.Object)
	// Event receives each event after it has been applied to the tables. For a Kubernetes object, old is the previous
	// version.
	Event func(ev any, old runtime.Object)
	// Advance is called at the end of every iteration of the loop.
	Advance func()
	// Holds reports whether this node still has something, such as an Egress IP, that another node should take over.
	Holds func() bool
}

// Units defines which units of one kind exist, and how their flows, routes and other objects are computed (rendered). A
// unit is a piece of the agent's work, such as one Service port. Keys and Render are required.
type Units[K comparable] struct {
	// Keys lists the tables that define the units: there is one unit for each key in any of these tables.
	Keys []reads.Keyed[K]
	// Needs lists the sources that must have synced before any unit of this kind is rendered or any of its objects is
	// deleted. See state.View.Missing.
	Needs []string
	// Waits is for the units of network policies (unit.Kind.Guard). It returns an additional source that is required
	// only at times, if that source is currently required and has not synced. Otherwise Waits returns "".
	Waits func() string
	// Spares is for the units of network policies too. It reports whether the flows of another unit, such as a Pod
	// sandbox, may be installed while the policy units are still waiting for the source that Waits returns.
	Spares func(unit string) bool
	// Allocate is called before each rendering to assign the identifiers that belong to this unit alone.
	Allocate func(K)
	// Render adds the unit's desired objects to l. It may only read tables; a write panics. It is also called once
	// after the key has been removed.
	Render func(l *pipeline.List, key K) datapath.Precedence
	// Urgent is for paced (rate-limited) kinds. It reports whether the dirty units must be rendered without delay.
	Urgent func() bool
	// Realised is called when the node has all objects of a unit. Refused is called when the node rejects one of them.
	Realised func(K)
	Refused  func(K, error)
	// About returns the Kubernetes objects that a unit belongs to, each as kind/key. It is needed only if the unit's
	// name does not identify them.
	About func(K) []string
}

// binding is the non-generic form of Units. Its functions take the name of a unit instead of a typed key.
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

// New returns a Concern, one part of the agent, with the given hooks. Use Bind to add its kinds of units, such as
// Service ports.
func New(env *Env, hooks Hooks) *Concern {
	return &Concern{env: env, hooks: hooks, readers: map[string]*reads.Reader{}}
}

// Bind registers a kind of unit, such as Service ports, with the concern c. From then on, the desired objects of a unit
// are recomputed when its key is added to or removed from one of the tables in u.Keys.
func (c *Concern) Bind[K comparable](kind unit.Keyed[K], u Units[K]) {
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

// In collects tables into a slice for Units.Keys.
func In[K comparable](tables ...reads.Keyed[K]) []reads.Keyed[K] { return tables }

// Only returns the value of Units.Keys for a kind of unit that exists once per node, such as the policy tables. That
// unit exists as soon as the agent has read the node's existing state at start-up.
func Only(env *Env) []reads.Keyed[string] {
	s := env.State
	keys := reads.NewTable[string, bool](s.Graph)
	s.Graph.Rule(func() { keys.Put(unit.Only, true, s.View.Synced(state.Restored)) })
	return In(keys.Keyed)
}

// Settled reports whether the named unit, such as a Service port, is up to date on the node: its desired objects need
// no recomputation, and the node has all of them. A Units.Render function or a reads.Graph rule that calls Settled runs
// again when the node next acknowledges or rejects that unit.
func Settled(env *Env, unitName string) bool {
	env.Units.Read(unitName)
	return env.IsClean(unitName) && env.Store.Realised(unitName)
}

// OnNode returns a function that reports whether the node has an object with the same key as its argument, according to
// the agent's record. Use it to keep objects that this agent or an earlier one has already installed. A caller is not
// run again when the result changes.
func OnNode(env *Env) func(datapath.Object) bool {
	return func(o datapath.Object) bool { return env.Store.Known(o.Key()) != nil }
}

// Pipeline returns a getter for the current pipeline.Node, the facts about this node from which flows are built. The
// value is cached, and is recomputed when the port numbers or the datapath features change.
func Pipeline(env *Env) func() *pipeline.Node {
	return reads.Derive(env.Graph, func() *pipeline.Node { return pipeline.Of(env.State) })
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

// Kinds returns the names of the kinds of units, such as Service ports, that Bind has registered with c.
func (c *Concern) Kinds() (names []string) {
	for _, b := range c.kinds {
		names = append(names, b.kind.Name)
	}
	return names
}

// Waits returns the name of an optional input, such as the watch on all Pods, that the given kind of unit currently
// needs and that has not synced. It returns "" if there is no such input. See Units.Waits.
func (c *Concern) Waits(kind string) string {
	if b := c.binding(kind); b.waits != nil {
		return b.waits()
	}
	return ""
}

// Spares reports whether the unit unitName, such as a Pod sandbox, may get its flows while the network policy flows
// still wait for an input to sync. The parameter kind is the kind of policy unit that is waiting. See Units.Spares.
func (c *Concern) Spares(kind, unitName string) bool {
	b := c.binding(kind)
	return b.spares != nil && b.spares(unitName)
}

// Urgent reports whether the changed units of the given kind, such as Service ports, must be recomputed now, despite
// the rate limit on that kind. See Units.Urgent.
func (c *Concern) Urgent(kind string) bool {
	b := c.binding(kind)
	return b.urgent != nil && b.urgent()
}

// Restore passes dump, the objects found on the node at start-up, to Hooks.Restore. It then records that the node's
// existing objects have been read (state.Restored).
func (c *Concern) Restore(dump []datapath.Object) {
	if c.hooks.Restore != nil {
		c.hooks.Restore(dump)
	}
	c.env.SetRestored()
}

// Handle passes an event to the Event hook. The event has already been applied to the tables. For a Kubernetes object,
// old is the previous version.
func (c *Concern) Handle(ev any, old runtime.Object) {
	if c.hooks.Event != nil {
		c.hooks.Event(ev, old)
	}
}

// Render computes the desired flows, routes and other objects of the named unit, such as a Service port. It records
// which table rows were read, so that the unit is queued to be computed again when one of them changes.
func (c *Concern) Render(name string) pipeline.Rendering {
	b := c.bindingOf(name)
	g := c.env.Graph
	if b == nil {
		return pipeline.Rendering{}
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

// Realised is called when the node has all flows and other objects of the named unit, such as a Pod sandbox, or when
// all objects of a deleted unit have been removed. It calls Units.Realised, and clears the unit's last error.
func (c *Concern) Realised(name string) {
	if b := c.bindingOf(name); b != nil {
		b.realised(name)
		c.env.Refusals.Delete(name)
		c.env.Units.Changed(name)
	}
}

// Refused is called when the node has rejected a flow or another object of the named unit, such as a Pod sandbox. It
// calls Units.Refused, and records the error in State.Refusals.
func (c *Concern) Refused(name string, err error) {
	if b := c.bindingOf(name); b != nil {
		b.refused(name, err)
		for errors.Unwrap(err) != nil {
			// Strip the object from the message, or each version of the object would count as a new reason.
			err = errors.Unwrap(err)
		}
		c.env.Refusals.Set(name, err.Error())
		c.env.Units.Changed(name)
	}
}

// Advance runs the Advance hook. It is called at the end of every iteration of the loop.
func (c *Concern) Advance() {
	if c.hooks.Advance != nil {
		c.hooks.Advance()
	}
}

// Holds reports whether this node still has a resource that another node should take over, such as an Egress IP. It
// calls the Holds hook of the concern c, and returns false if there is no such hook.
func (c *Concern) Holds() bool { return c.hooks.Holds != nil && c.hooks.Holds() }

// About returns the Kubernetes objects, each as kind/key, that the named unit belongs to: for example, the Pod of a
// sandbox. It returns nil if the unit's kind has no Units.About function.
func (c *Concern) About(name string) []string {
	if b := c.bindingOf(name); b != nil {
		return b.about(name)
	}
	return nil
}
