package agent

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/kubechains"
)

// errNotRead marks an error as a failure to dump the switch or the host.
var errNotRead = errors.New("the node could not be read")

// readRetry is the delay before a failed dump of the switch or the host is retried.
const readRetry = time.Second

// readBack dumps the switch, the host or both, and stores the result as the node's known state. All writes pause
// meanwhile. It does nothing while a batch of writes or another dump is in flight, and retries a failed dump after
// readRetry. It does not store a first dump that mayTakeOver rejects.
func (l *Loop) readBack() {
	if l.dumping || l.change != nil || l.turns.Stopped() || (!l.connected && !l.dumped) {
		return
	}
	// An event that arrives from now on may be newer than the dump, so it must be able to set auditDue again.
	due := l.cancelAudit() || l.auditDue
	l.dumping = true
	l.auditDue = false
	l.dumpStale = false
	var all []datapath.Object
	fail := func(err error) {
		l.auditDue = l.auditDue || due
		l.readErr = fmt.Errorf("%w: %w", errNotRead, err)
		l.env.Log.Error(l.readErr, "Failed to read the node's datapath state")
		l.seams.Clock.AfterFunc(readRetry, boundary.Work, func() {
			l.dumping = false
			l.turns.Wake()
		})
	}
	if !l.connected {
		// Dump only the host, so that its addresses and routes are repaired. The switch is dumped when it reconnects.
		l.seams.Host.Dump(func(h []datapath.Object, err error) {
			if err != nil {
				fail(err)
				return
			}
			l.dumping = false
			l.countAudit(l.loadHost(h))
			l.turns.Wake()
		})
		return
	}
	switchOnly := l.dumped && !due && !l.env.Store.Unknown(datapath.OnHost)
	l.seams.Switch.Dump(func(sw []datapath.Object, err error) {
		if err != nil {
			fail(err)
			return
		}
		if switchOnly {
			l.dumping = false
			if !l.dumpStale {
				l.countAudit(l.env.Store.Load(sw, datapath.OnSwitch))
			}
			l.turns.Wake()
			return
		}
		if !l.mayTakeOver(sw) {
			l.awaitTakeover()
			return
		}
		all = append(all, sw...)
		l.seams.Host.Dump(func(h []datapath.Object, err error) {
			if err != nil {
				fail(err)
				return
			}
			if l.dumpStale {
				l.dumping = false
				l.auditDue = l.auditDue || due
				l.turns.Wake()
				return
			}
			all = append(all, h...)
			l.loadDumps(sw, h, all)
		})
	})
}

// loadDumps stores switchDump and hostDump as the known state of the node. allObjects has the objects of both dumps. If
// these are the agent's first dumps, each of its features, such as Pods and Egress, also restores its state from
// allObjects.
func (l *Loop) loadDumps(switchDump, hostDump, allObjects []datapath.Object) {
	l.dumping = false
	l.hasAntreaFlows = slices.ContainsFunc(switchDump, isRound)
	n := l.env.Store.Load(switchDump, datapath.OnSwitch) + l.loadHost(hostDump)
	if !l.dumped {
		l.dumped = true
		l.initForwarding(switchDump, hostDump)
		for _, c := range l.concerns {
			c.Restore(allObjects)
		}
		n = 0
	}
	l.countAudit(n)
	l.turns.Wake()
}

// loadHost stores hostDump as the known state of the host, and returns the number of repairs that the host needs.
func (l *Loop) loadHost(hostDump []datapath.Object) int {
	return l.loadAndCountRepairs(hostDump, func() int { return l.env.Store.Load(hostDump, datapath.OnHost) })
}

// loadAndCountRepairs calls load, which must store hostDump and return the number of changed objects. It returns that
// number without the agent's rules in kube-proxy's chains, because a running kube-proxy removes those at each sync.
func (l *Loop) loadAndCountRepairs(hostDump []datapath.Object, load func() int) int {
	isKnown := func(o datapath.Object) bool { return datapath.Equal(o, l.env.Store.Known(o.Key())) }
	var displaced []datapath.Object
	for _, o := range hostDump {
		if isKubeProxyBypass(o) && !isKnown(o) {
			displaced = append(displaced, o)
		}
	}
	repairs := load()
	for _, o := range displaced {
		if isKnown(o) { // the Store ignores an object that was written during the dump
			repairs--
		}
	}
	return repairs
}

// isKubeProxyBypass reports whether o is a rule that the agent keeps in kube-proxy's filter chains.
func isKubeProxyBypass(o datapath.Object) bool {
	rule, ok := o.(host.IPTables)
	return ok && kubechains.Involves(rule)
}

// countAudit counts a successful dump of the node in the statistics, and clears the last read error. The parameter n is
// how many objects differed from the agent's record of the node.
func (l *Loop) countAudit(n int) {
	l.readErr = nil
	l.orphanSearches = nil // the dump may have found new orphans
	l.stats.Audits++
	if n > 0 {
		l.stats.Repairs += uint64(n)
		l.conntrackAudit.requestAll()
		l.env.Log.V(2).Info("Datapath state differs from the agent's cache", "objects", n)
	}
}

// isExternalRemoval reports whether the event ev suggests that the node has lost an object that the agent still wants.
// It returns true in these cases:
//   - A wanted route, address, link, port or other object has disappeared.
//   - A datapath.GoneEvent does not name the object that disappeared.
//   - One of the agent's links has gone down while the switch is connected.
//   - The uplink or another card has come back up. Its routes were lost while it was down.
//
// The agent's own deletions do not count, because those objects are no longer wanted.
func (l *Loop) isExternalRemoval(ev any) bool {
	wanted := l.env.Store.Placed
	switch t := ev.(type) {
	case datapath.GoneEvent:
		return t.Key.Name == "" || wanted(t.Key)
	case datapath.AddressEvent:
		// The key includes the prefix length but the event does not, so try all lengths.
		for bits := 0; !t.Present && bits <= t.Addr.BitLen(); bits++ {
			if wanted(host.Address{Prefix: netip.PrefixFrom(t.Addr, bits), Link: t.Link}.Key()) {
				return true
			}
		}
	case datapath.LinkEvent:
		// The kernel deletes a link's routes when it goes down, even briefly, as when Open vSwitch sets its MAC
		// address.
		down := l.connected && !t.Up && l.env.Links.Peek(t.Name).Up
		if l.env.View.Synced(state.Links) && t.Up && !l.env.Links.Peek(t.Name).Up && l.isCard(t.Name) {
			return true // the kernel does not report the deleted routes, and accepts them again only now
		}
		return (!t.Present || down) && wanted(host.Link{Name: t.Name}.Key())
	case datapath.PortEvent:
		return l.connected && t.OFPort == 0 && l.env.Ports.Peek(t.Name).OFPort != 0 &&
			wanted(datapath.Key{Kind: datapath.KindPort, Name: t.Name})
	}
	return false
}

// The limits of the extra audit, a dump and repair of the node that follows when another program removes one of the
// agent's objects. The audit starts after the delay auditSoonAfter. At most maxExtraAudits run between two periodic
// audits, so that a program that keeps removing an object cannot keep the agent busy.
const (
	auditSoonAfter = 50 * time.Millisecond
	maxExtraAudits = 20
)

// auditSoon schedules a dump of the whole node after a short delay, because another program has removed one of the
// agent's objects. It does nothing if such a dump is already scheduled, or maxExtraAudits is reached.
//
// Checking only the removed object would not be enough: other objects disappear with it, as routes do with their
// address. The delay lets one dump cover a burst of removals.
func (l *Loop) auditSoon() {
	if l.auditPosted || l.extraAudits >= maxExtraAudits {
		return
	}
	l.auditPosted = true
	l.extraAudits++
	l.seams.Clock.AfterFunc(auditSoonAfter, boundary.Work, func() {
		l.auditPosted = false
		if !l.turns.Stopped() {
			l.auditDue = true
			l.turns.Wake()
		}
	})
}

// handleSwitchConnection handles the loss or return of the connection to Open vSwitch. After a reconnect, the switch
// may have lost its state, so all its objects count as unknown until they are read back.
func (l *Loop) handleSwitchConnection(d datapath.DisconnectEvent) {
	l.connected = d.Connected
	l.auditDue = l.cancelAudit() || l.auditDue
	if l.readiness.forwarding == forwardingActive {
		l.setForwarding(forwardingInterrupted)
	}
	if l.change != nil {
		l.change.aborted = true // its later stages were planned for what was on the switch before
	}
	if !d.Connected {
		return
	}
	// With the userspace datapath the uplink is a port of a bridge, so the other nodes may have considered this one
	// dead.
	if l.seams.Rejoin != nil {
		l.seams.Rejoin()
	}
	l.dumpStale = true // a dump in flight may show the state from before the reconnect
	// The host must be dumped too, because its routes are lost if Open vSwitch recreated the gateway port. After a
	// restart that dump is deferred: it takes longer than writing all flows, and nothing is forwarded until they exist.
	if d.Restarted {
		l.restoringSince = l.seams.Clock.Now()
		l.hostDumpDeferred = true
		l.firstSync = firstSync{}
	} else {
		l.auditDue = true
	}
	l.env.SetFeatures(l.seams.Switch.Features()) // another version may have come up
	// After a new dump, one bundle installs everything that is missing, so a partial pipeline never forwards.
	l.env.Store.Forget(datapath.OnSwitch)
	l.env.Store.Forget(datapath.IsEffect)
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		l.release(u)
	}
	l.turns.Wake()
}

// checkRestored finishes the recovery from a restart of Open vSwitch, once the agent has reinstalled its flows. It does
// not wait for the units, such as Service ports, that are in a retry backoff.
//
// If the dump of the host was deferred until the flows were back, checkRestored only requests that dump, and a later
// call finishes. Finishing logs a message and records the Event FlowsRestored.
func (l *Loop) checkRestored() {
	busy := l.dumpStale || l.dumping || l.change != nil || len(l.dirty) > 0
	if l.restoringSince.IsZero() || !l.connected || busy || !l.hasSynced() {
		return
	}
	if l.env.Store.PendingCount() > 0 {
		for _, u := range l.env.Store.Units() {
			if !l.env.Store.Realised(u) && l.quarantined[u] == nil {
				return
			}
		}
	}
	if l.hostDumpDeferred {
		l.hostDumpDeferred = false
		l.auditDue = true
		return
	}
	message := fmt.Sprintf(
		"Open vSwitch was restarted: restored all flows, including those of %d Pods, %s after reconnecting",
		l.env.Sandboxes.Len(), l.seams.Clock.Now().Sub(l.restoringSince).Round(time.Millisecond))
	l.restoringSince = time.Time{}
	l.env.Log.Info(message)
	l.env.Cluster.Record(boundary.Ref{Kind: "Node", Name: l.env.Cfg.NodeName}, "Normal", "FlowsRestored", message)
}
