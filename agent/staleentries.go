package agent

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/ctscan"
)

// staleEntries is the result of one scan of the conntrack audit.
type staleEntries struct {
	// inSwitch and onHost match the stale conntrack entries in the switch's zones and in the host's zone.
	inSwitch, onHost []datapath.Tuple
	seen             map[datapath.Tuple]bool
	// hasFlowToPod is set if an entry of the host goes to a Pod in auditScope.inSwitch.
	hasFlowToPod bool
}

func (s *staleEntries) add(t datapath.Tuple) {
	switch {
	case s.seen[t]:
	case t.Zone == ctscan.HostZone:
		s.onHost = append(s.onHost, t)
	default:
		s.inSwitch = append(s.inSwitch, t)
	}
	s.seen[t] = true
}

// mustScanSwitch reports whether an audit of the given networks must read the zones of the switch from the start.
//
// On the kernel datapath they come with the host's zone. On the userspace datapath ovs-vswitchd has to print them,
// which blocks it. A route to Pods can make an entry of the switch stale only if the host has sent that flow to one of
// those Pods. Either the flow has dialled the Pod, which the host's own entry shows, or a Service has selected the Pod.
func (l *Loop) mustScanSwitch(networks ctscan.Scope) bool {
	switch {
	case networks.IsEmpty():
		return false
	case networks.IsEverything() || l.env.View.InKernel():
		return true
	}
	node := pipeline.Of(l.env.State)
	isAffected := func(a netip.Addr) bool { return networks.Contains(a) && node.IsPod(a, l.env.Store.Wanted) }
	effects := l.env.Store.DesiredWhere(func(k datapath.Key) bool { return k.Kind == datapath.KindConntrack })
	return slices.ContainsFunc(effects, func(o datapath.Object) bool {
		d, ok := o.(*conntrack.Destination)
		return ok && d.HasBackend(isAffected)
	})
}

// findStaleEntries scans the host's entries in the given scope, and with withSwitch also those of the switch. It does
// not call done if the loop has stopped.
func (l *Loop) findStaleEntries(scope auditScope, withSwitch bool, done func(*staleEntries, error)) {
	cfg := l.env.Cfg
	r := ctscan.Request{Zones: []uint16{ctscan.HostZone}, Scope: scope.onHost, Ingress: cfg.ToHost.Name}
	if withSwitch {
		r.Zones = append(r.Zones, pipeline.Zones(cfg.Families())...)
	}
	for _, device := range cfg.Interfaces() {
		r.ExitsOf = append(r.ExitsOf, device.V4.Addr(), device.V6.Addr())
	}
	found := &staleEntries{seen: map[datapath.Tuple]bool{}}
	l.seams.ScanConntrack(r, func(b ctscan.Batch) { l.checkEntries(b, scope, found) }, func(err error) {
		if l.turns.Stopped() {
			return
		}
		// A stale entry of the main zone would recreate the stale entry of the SNAT zone, which has the next number.
		slices.SortStableFunc(found.inSwitch, func(a, b datapath.Tuple) int { return cmp.Compare(a.Zone, b.Zone) })
		done(found, err)
	})
}

// checkEntries adds the stale entries of the batch b to found: those with a source that the pipeline would not give
// them, and those that an installed effect forbids.
func (l *Loop) checkEntries(b ctscan.Batch, scope auditScope, found *staleEntries) {
	store := l.env.Store
	node := pipeline.Of(l.env.State)
	var effects []datapath.Op
	seenKeys := map[datapath.Key]bool{}
	for _, e := range b.Entries {
		t := datapath.Tuple{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc,
			Source: e.OrigSrc.Addr(), As: e.ReplyDst.Addr()}
		hasMoved := node.HasLeftItsDevice(e, b.Exits[e], l.hasAddressOn, store.Wanted)
		if hasMoved || node.HasStaleSource(e, store.Wanted) {
			found.add(t)
		}
		if server := e.ReplySrc.Addr(); !found.hasFlowToPod && scope.inSwitch.Contains(server) {
			found.hasFlowToPod = node.IsPod(server, store.Wanted)
		}
		for _, k := range []datapath.Key{datapath.DestinationKey(e.Zone, e), datapath.SourceKey(t.Source)} {
			if o := store.Known(k); o != nil && !seenKeys[k] && datapath.Equal(o, store.Wanted(k)) {
				seenKeys[k] = true
				effects = append(effects, datapath.Op{New: o, Unread: true})
			}
		}
	}
	for _, t := range datapath.Contradicting(effects, b.Entries, store.Wanted) {
		found.add(t)
	}
}
