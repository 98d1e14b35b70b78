package agent

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
)

// errNotRead is what a dump that failed is retried for.
var errNotRead = errors.New("the node could not be read")

const readRetry = time.Second

// readBack dumps switch and host and takes the dumps as known. It runs with no Change in flight.
func (l *Loop) readBack() {
	if l.dumping || l.change != nil || l.turns.Stopped() || (!l.connected && !l.dumped) {
		return
	}
	// What is told from here on may be newer than the dump: it makes the next one due.
	due := l.cancelAudit() || l.auditDue
	l.dumping = true
	l.auditDue = false
	l.dumpStale = false
	var all []datapath.Object
	fail := func(err error) {
		l.auditDue = l.auditDue || due
		l.readErr = fmt.Errorf("%w: %w", errNotRead, err)
		l.env.Log.Error(l.readErr, "Reading the node failed")
		l.seams.Clock.AfterFunc(readRetry, boundary.Work, func() {
			l.dumping = false
			l.turns.Wake()
		})
	}
	if !l.connected {
		// The switch is read when it is back; the node has its addresses and routes meanwhile.
		l.seams.Host.Dump(func(h []datapath.Object, err error) {
			if err != nil {
				fail(err)
				return
			}
			l.dumping = false
			l.countAudit(l.env.Store.Load(h, datapath.OnHost))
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

func (l *Loop) loadDumps(sw, h, all []datapath.Object) {
	l.dumping = false
	l.orphansReleased = false
	l.hasAntreaFlows = slices.ContainsFunc(sw, isRound)
	n := l.env.Store.Load(sw, datapath.OnSwitch) + l.env.Store.Load(h, datapath.OnHost)
	if !l.dumped {
		l.dumped = true
		l.initForwarding(sw, h)
		for _, c := range l.concerns {
			c.Restore(all)
		}
		n = 0
	}
	l.countAudit(n)
	l.turns.Wake()
}

// countAudit counts an audit that found n objects which are not as they were known.
func (l *Loop) countAudit(n int) {
	l.readErr = nil
	l.stats.Audits++
	if n > 0 {
		l.stats.Repairs += uint64(n)
		l.env.Log.V(2).Info("The node differs from what was known", "objects", n)
	}
}

// isExternalRemoval reports whether an event says that somebody else removed an object of ours, or set its link down: it is
// gone though it is wanted and was there, or is being made. What the agent removes itself is not wanted any more by
// then.
func (l *Loop) isExternalRemoval(ev any) bool {
	wanted := l.env.Store.Placed
	switch t := ev.(type) {
	case datapath.GoneEvent:
		return t.Key.Name == "" || wanted(t.Key)
	case datapath.AddressEvent:
		// The event has no prefix length, the key has.
		for bits := 0; !t.Present && bits <= t.Addr.BitLen(); bits++ {
			if wanted(host.Address{Prefix: netip.PrefixFrom(t.Addr, bits), Link: t.Link}.Key()) {
				return true
			}
		}
	case datapath.LinkEvent:
		// Routes go with a link that is set down, if only for a moment: Open vSwitch does that to set an address.
		down := l.connected && !t.Up && l.env.Links[t.Name].Up
		if l.env.AllSynced(tables.FactLinks) && t.Name == l.env.Cfg.Uplink && t.Up && !l.env.Links[t.Name].Up {
			return true // the kernel tells of none of the routes that went, and takes them back only now
		}
		return (!t.Present || down) && wanted(host.Link{Name: t.Name}.Key())
	case datapath.PortEvent:
		return l.connected && t.OFPort == 0 && l.env.Ports[t.Name].OFPort != 0 &&
			wanted(datapath.Key{Kind: datapath.KindPort, Name: t.Name})
	}
	return false
}

// An extra audit follows soon after somebody took something away. Between two regular audits there are at most
// maxExtraAudits, so that somebody who removes a thing again and again does not keep the agent busy.
const (
	auditSoonAfter = 50 * time.Millisecond
	maxExtraAudits = 20
)

// auditSoon has the whole node read after a moment, not only the object that an event names: other things went with it,
// as a route goes with its address, and what is removed in that moment is found as well.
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

// handleSwitchConnection handles that Open vSwitch has gone or come back. What it had may be lost: everything on it counts as not
// known until it is read.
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
	l.dumpStale = true // a dump under way may show what was on the switch before
	// The host is read, too: its routes went if Open vSwitch made the gateway port anew. That takes longer than to
	// write all flows, and until those are there nothing is forwarded.
	if d.Restarted {
		l.restoringSince = l.seams.Clock.Now()
		l.hostDumpDeferred = true
		l.firstSync = firstSync{}
	} else {
		l.auditDue = true
	}
	l.state.SetFeatures(l.seams.Switch.Features()) // another version may have come up
	// The fresh dump leads to one bundle with everything that is missing, so that no half pipeline forwards.
	l.env.Store.Forget(datapath.OnSwitch)
	l.env.Store.Forget(datapath.IsEffect)
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		l.release(u)
	}
	l.turns.Wake()
}

// checkRestored says, once after each restart of Open vSwitch, that all that the node wants is on it again. What was refused
// is not waited for.
func (l *Loop) checkRestored() {
	if l.restoringSince.IsZero() || !l.connected || l.dumpStale || l.dumping || l.change != nil || len(l.dirty) > 0 ||
		!l.hasSynced() {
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
		"Open vSwitch was restarted: %d Pods and all else have their flows again, %s after it came back",
		len(l.env.Sandboxes), l.seams.Clock.Now().Sub(l.restoringSince).Round(time.Millisecond))
	l.restoringSince = time.Time{}
	l.env.Log.Info(message)
	l.env.Cluster.Record(boundary.Ref{Kind: "Node", Name: l.env.Cfg.NodeName}, "Normal", "FlowsRestored", message)
}
