// Package pods handles CNI requests. An ADD creates a sandbox, which is one network interface of a Pod. The sandbox is
// rendered into a link, an OVS port and flows, and the request is answered once they are installed. Start with
// HandleCNI in calls.go, and with renderSandbox in render.go.
package pods

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pools"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Pods is the part of the agent that answers CNI requests and sets up the network interfaces of this node's Pods.
type Pods struct {
	*concern.Concern
	env      *concern.Env
	state    *state.State
	view     *state.View
	renderer *renderer
	wanted   reads.Mutable[string, *state.Sandbox] // by unit
	// byHostIf indexes the units in wanted by host interface, and byAddress by address and next hop.
	byHostIf  *reads.Table[string, []string]
	byAddress *reads.Table[netip.Addr, []string]
	pooled    *reads.Table[string, bool] // the units in wanted that have addresses from IPPools
	// noSwitchSince is the time at which noSwitch was set.
	noSwitchSince time.Time
	// calls queues the CNI calls of each attachment. Only the first call of a queue runs.
	calls    map[boundary.Attachment][]*call
	hasCalls reads.Mutable[boundary.Attachment, bool] // the keys of calls
	// terminating maps a unit to its sandbox from removeSandbox until all its objects are gone from the node.
	terminating reads.Mutable[string, *state.Sandbox]
	// coolingDown contains the recently removed sandboxes whose IPPool addresses are not released yet (see
	// delayRelease).
	coolingDown      reads.Mutable[string, bool]
	delayedAtStart   bool                   // delayReleaseAtStart has run
	portWaits        map[string]*portWait   // by unit
	links            map[string]linkHistory // by unit
	reportedNotReady map[string]bool        // Pods with a NetworkNotReady Event
	lastAge          int64
	deferredGCs      []*deferredGC // GC requests that wait for the dump of the node
	lastCall         int
	noSwitch         bool // there is no connection to Open vSwitch
	freeing          pools.Freeing
	// allocations queues the requests for each IPPool. Only the first request of a queue reads and writes the pool.
	allocations map[string][]*pendingAllocation
	cleanedUp   bool // cleanUpAtStart has run
	leaks       leaks
}

// needs lists the inputs that must have synced before sandboxes are rendered: the Pods, the OVS ports and the links. A
// CNI ADD also waits for its own Pod and for the Pod's Egress.
var needs = []string{boundary.KindPod, state.Ports, state.Links}

// New creates the part of the agent that handles CNI requests, and registers it with the agent's environment env.
func New(env *concern.Env) *Pods {
	s := env.State
	p := &Pods{
		env:              env,
		state:            s,
		view:             s.View,
		renderer:         newRenderer(env),
		wanted:           s.Sandboxes,
		calls:            map[boundary.Attachment][]*call{},
		hasCalls:         reads.NewTable[boundary.Attachment, bool](s.Graph),
		terminating:      reads.Over(s.Graph, map[string]*state.Sandbox{}, reads.Identical),
		coolingDown:      reads.NewTable[string, bool](s.Graph),
		portWaits:        map[string]*portWait{},
		reportedNotReady: map[string]bool{},
		allocations:      map[string][]*pendingAllocation{},
		links:            map[string]linkHistory{},
	}
	p.Concern = concern.New(env, concern.Hooks{Restore: p.restore, Event: p.event, Advance: p.advance})
	sandboxes := s.View.Sandboxes
	attachments := reads.Index(sandboxes, strings.Compare,
		func(name string, s *state.Sandbox, add func(boundary.Attachment, string)) { add(s.Attachment, name) })
	p.byHostIf = reads.Index(p.wanted.Table, strings.Compare,
		func(name string, s *state.Sandbox, add func(string, string)) { add(s.HostIf, name) })
	p.byAddress = reads.Index(p.wanted.Table, strings.Compare, addressesOf)
	p.Bind(unit.Sandbox, concern.Units[boundary.Attachment]{
		Keys: concern.In(attachments.Keyed), Needs: needs, Render: p.renderer.renderSandbox, Refused: p.refused,
		About: p.about,
	})
	reads.Each(sandboxes, strings.Compare, p.watchPort)
	reads.Each(sandboxes, strings.Compare, p.removeIfVanished)
	reads.Each(sandboxes, strings.Compare, p.renderer.bindings.update)
	watchInterfaces(env)
	p.pooled = reads.Project(p.wanted.Table, func(_ string, s *state.Sandbox) (bool, bool) { return true, s.Pooled })
	p.keepRecorded()
	s.Pods.OnKey(func(key string) { delete(p.reportedNotReady, key) })
	release := s.Graph.Rule(p.releaseUnused)
	p.freeing = pools.Freeing{Cluster: env.Cluster, Clock: env.Clock, Log: env.Log,
		Again: func() { release.Requeue(struct{}{}) }}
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

// sandboxes returns all sandboxes that this node should have, sorted by name. It omits those that are being removed.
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

// advance runs after the agent's event loop has dispatched its writes. It cleans up removed sandboxes and advances the
// CNI calls.
func (p *Pods) advance() {
	p.cleanUpAtStart()
	p.finishRemovals()
	p.collectLeaks()
	p.advanceAll()
}

// removeSandbox starts the removal of a sandbox. The sandbox counts as terminating until its link, port and flows are
// gone from the node.
func (p *Pods) removeSandbox(s *state.Sandbox) {
	p.terminating.Set(s.Unit(), s)
	p.wanted.Delete(s.Unit())
	p.markLeaving(s, true)
}

func (p *Pods) markLeaving(s *state.Sandbox, isLeaving bool) {
	for _, ip := range s.IPs {
		if s.Pooled {
			p.state.LeavingPooled.Put(ip.Addr(), true, isLeaving)
		}
	}
}

// logRemoval reports that the sandbox s is being removed, although the container runtime has sent no DEL for it.
func (p *Pods) logRemoval(s *state.Sandbox, reason string) {
	p.env.Log.Info("Removing a Pod's interface", "pod", s.PodKey(), "container", s.ContainerID, "interface", s.Ifname,
		"reason", reason)
}

// finishRemovals completes the removal of each terminating sandbox whose link, port, flows and conntrack entries are
// gone. For a primary interface, it releases the addresses in IPAM, unless a CNI call for the same container interface
// is in progress. If the addresses are from IPPools, it schedules their release (see delayRelease).
func (p *Pods) finishRemovals() {
	for _, name := range reads.Keys(p.terminating.Keyed, strings.Compare) {
		s := p.terminating.Get(name)
		if p.wanted.Get(name) != nil || !p.env.IsClean(name) || p.env.Store.Has(name) || p.isFlushing(s) {
			continue
		}
		p.terminating.Delete(name)
		p.markLeaving(s, false)
		if len(p.calls[s.Attachment]) == 0 && s.First() {
			p.env.IPAM.Del(s.Attachment, p.beginRelease())
		}
		if s.Pooled {
			p.delayRelease(name)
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

// networkReady reports whether the node can accept Pods. The Pods, OVS ports and links must have synced, and the node's
// basic network setup must be installed.
func (p *Pods) networkReady() bool {
	return p.Ready("") && p.env.Store.Has(unit.HostUnit) && p.env.Store.Realised(unit.HostUnit) &&
		p.view.Synced(state.OwnPorts)
}
