// Package pods wires containers: CNI requests become sandboxes, sandboxes become a link, a port and
// flows, and a request is answered when that is realised.
package pods

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pools"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// Pods is the concern.
type Pods struct {
	*base
	env      *tables.Env
	state    *state.State
	view     *state.View
	renderer *renderer
	wanted   reads.Mutable[string, *state.Sandbox] // by unit
	// byHostIf and byAddress have the units of wanted by their host interfaces, and by their addresses and next hops.
	byHostIf  *reads.Table[string, []string]
	byAddress *reads.Table[netip.Addr, []string]
	pooled    *reads.Table[string, bool] // the units of wanted that have addresses of IPPools
	// noSwitchSince is when noSwitch was set.
	noSwitchSince time.Time
	// calls are the CNI calls of an attachment, in order; only the first one runs.
	calls  map[boundary.Attachment][]*call
	called reads.Mutable[boundary.Attachment, bool] // the keys of calls
	// leaving are sandboxes that were taken out and still have objects.
	leaving  reads.Mutable[string, *state.Sandbox]
	resting  reads.Mutable[string, bool] // sandboxes that had addresses of IPPools and went a short time ago, see rest
	rested   bool                        // those that went before the start are among them
	late     map[string]*lateness        // by unit
	links    map[string]linkHistory      // by unit
	toldLate map[string]bool             // Pods of which an Event says that they are not connected
	lastAge  int64
	early    []*early // GCs before what is on the node was read
	lastCall int
	noSwitch bool // there is no connection to Open vSwitch
	freeing  pools.Freeing
	claims   map[string][]*claim // by IPPool, in order; only the first one reads and writes it
	tidied   bool                // sandboxes of Pods that went while the agent was away were looked for
}

type base = concern.Concern

// needs are the sources of sandboxes. What one needs of its Pod and of Egresses, its ADD waits for.
var needs = []string{boundary.KindPod, state.Ports, state.Links}

// New returns the concern.
func New(env *tables.Env) *Pods {
	s := state.Of(env)
	p := &Pods{
		env: env, state: s, view: s.View, renderer: newRenderer(env), wanted: s.Sandboxes,
		calls: map[boundary.Attachment][]*call{}, called: reads.NewTable[boundary.Attachment, bool](s.Graph),
		leaving: reads.Over(s.Graph, map[string]*state.Sandbox{}, reads.Identical),
		resting: reads.NewTable[string, bool](s.Graph), late: map[string]*lateness{}, toldLate: map[string]bool{},
		claims: map[string][]*claim{}, links: map[string]linkHistory{},
	}
	p.base = concern.New(env, concern.Hooks{Restore: p.restore, Event: p.event, Advance: p.advance})
	sandboxes := s.View.Sandboxes
	attachments := reads.Index(sandboxes, strings.Compare,
		func(name string, s *state.Sandbox, add func(boundary.Attachment, string)) { add(s.Attachment, name) })
	p.byHostIf = reads.Index(p.wanted.Table, strings.Compare,
		func(name string, s *state.Sandbox, add func(string, string)) { add(s.HostIf, name) })
	p.byAddress = reads.Index(p.wanted.Table, strings.Compare, addressesOf)
	concern.Bind(p.base, unit.Sandbox, concern.Units[boundary.Attachment]{
		Keys: concern.In(attachments.Keyed), Needs: needs, Render: p.renderer.sandbox, Refused: p.refused,
		About: p.about,
	})
	reads.Each(sandboxes, strings.Compare, p.watchPort)
	reads.Each(sandboxes, strings.Compare, p.takeOutIfVanished)
	p.pooled = reads.Project(p.wanted.Table, func(_ string, s *state.Sandbox) (bool, bool) { return true, s.Pooled })
	p.keepRecorded()
	s.Pods.OnKey(func(key string) { delete(p.toldLate, key) })
	release := s.Graph.Rule(p.giveBack)
	p.freeing = pools.Freeing{Cluster: env.Cluster, Clock: env.Clock, Log: env.Log,
		Again: func() { release.Again(struct{}{}) }}
	return p
}

func addressesOf(name string, s *state.Sandbox, add func(netip.Addr, string)) {
	for _, ip := range s.IPs {
		add(ip.Addr(), name)
	}
	for _, hop := range s.NextHops {
		add(hop, name)
	}
}

// sandboxes returns every interface, sorted by unit.
func (p *Pods) sandboxes() []*state.Sandbox {
	return slices.SortedFunc(maps.Values(p.wanted.All()), func(a, b *state.Sandbox) int {
		return strings.Compare(a.Unit(), b.Unit())
	})
}

func (p *Pods) event(ev any, _ runtime.Object) {
	switch e := ev.(type) {
	case *boundary.CNIRequest:
		p.HandleCNI(e)
	case datapath.DisconnectEvent:
		if !p.noSwitch {
			p.noSwitchSince = p.env.Clock.Now()
		}
		p.noSwitch = !e.Connected
	}
}

// advance moves the CNI calls on, at the end of every turn.
func (p *Pods) advance() {
	p.tidy()
	p.seeOff()
	p.advanceAll()
}

func (p *Pods) logError(msg, unit string) func(error) {
	return func(err error) {
		if err != nil {
			p.env.Log.Error(err, msg, "unit", unit)
		}
	}
}

// takeOut makes a sandbox want nothing.
func (p *Pods) takeOut(s *state.Sandbox) {
	p.leaving.Set(s.Unit(), s)
	p.wanted.Delete(s.Unit())
}

// seeOff forgets the sandboxes of which nothing is left. IPAM takes their addresses back, unless a call sees to that.
func (p *Pods) seeOff() {
	for _, name := range reads.Keys(p.leaving.Keyed, strings.Compare) {
		s := p.leaving.Get(name)
		if p.wanted.Get(name) != nil || !p.env.IsClean(name) || p.env.Store.Has(name) || p.flushing(s) {
			continue
		}
		p.leaving.Delete(name)
		if len(p.calls[s.Attachment]) == 0 && s.First() {
			p.env.IPAM.Del(s.Attachment, p.logError("Freeing the address of a Pod that is gone failed", name))
		}
		if s.Pooled {
			p.rest(name)
		}
	}
}

func (p *Pods) refused(a boundary.Attachment, err error) {
	if calls := p.calls[a]; len(calls) > 0 {
		calls[0].refused(err)
	}
}

func (p *Pods) about(a boundary.Attachment) []string {
	if s := p.wanted.Get(unit.Sandbox.Of(a)); s != nil {
		return []string{"pod/" + s.PodKey()}
	}
	return nil
}

// networkReady reports whether the node can take Pods: what every Pod needs is there.
func (p *Pods) networkReady() bool {
	return p.Ready("") && p.env.Store.Has(tables.HostUnit) && p.env.Store.Realised(tables.HostUnit) &&
		p.view.Synced(state.OwnPorts)
}
