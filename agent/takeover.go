package agent

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

// Antrea's flows may enforce policies or encrypt traffic in ways that this agent does not. An agent that finds those
// flows therefore does not load its first dump until it knows that no protection is lost, or dropAntreaProtection is
// set. Without a dump, the loop renders and writes nothing, and is unready.

const (
	takeoverRetry = 15 * time.Second
	// maxNamedProtections is the maximum number of protections that the error message lists.
	maxNamedProtections = 10
)

// isAntreaObject reports whether the dumped object o shows that Antrea set up the bridge, and that no Towtank agent has
// taken the bridge over. Two objects show this: the placeholder for Antrea's flows, and a gateway port without
// Towtank's external ID. The port check works even if the cookies of Antrea's flows look like Towtank's.
func isAntreaObject(o datapath.Object) bool {
	if p, ok := o.(*ovsdb.Port); ok {
		return p.Role() == ovsdb.RoleGateway && p.ExternalID(ovsdb.OurExternalID+"type") == ""
	}
	return o.Kind() == datapath.KindRound
}

// addsOwnPort reports whether op creates a gateway or tunnel port that Antrea did not have. Such an op cannot wait for
// the batch of writes that replaces Antrea's flows, because the new flows need the port's number.
func addsOwnPort(op datapath.Op) bool {
	return op.Kind() == datapath.KindPort && op.Old == nil && slices.Contains(op.Units, unit.HostUnit)
}

// mayTakeOver reports whether the agent may start or continue to manage the bridge, given the switch dump sw. It
// returns false only if all of these conditions hold:
//   - This is the agent's first dump, and the dump shows that Antrea set up the bridge.
//   - awaitTakeover has not yet confirmed that no network policy or encryption would be lost.
//   - Config.DropAntreaProtection is not set.
func (l *Loop) mayTakeOver(sw []datapath.Object) bool {
	return l.dumped || l.takeoverAllowed || l.env.Cfg.DropAntreaProtection || !slices.ContainsFunc(sw, isAntreaObject)
}

// awaitTakeover checks whether replacing Antrea's flows would turn off a network policy or encryption. If nothing would
// be lost, it allows the agent to take over the node, and lets the loop dump the node again. If a protection would be
// lost, or the check cannot be completed, it repeats the check later.
func (l *Loop) awaitTakeover() {
	if l.turns.Stopped() {
		return
	}
	decide := func(found []string, err error) {
		if source := l.env.View.Missing(l.takeoverSources()...); source != "" {
			l.readErr = errors.New(state.WaitingMessage(source))
			l.seams.Clock.AfterFunc(readRetry, boundary.Work, l.awaitTakeover)
			return
		}
		found = append(found, l.knownProtections()...)
		if len(found) > 0 || err != nil {
			l.holdTakeover(found, err)
			return
		}
		l.takeoverAllowed = true
		l.dumping = false
		l.readErr = nil
		l.turns.Wake()
	}
	if l.seams.AntreaProtections == nil {
		decide(nil, nil)
		return
	}
	l.seams.AntreaProtections(decide)
}

// takeoverSources returns the names of the inputs that must have synced before knownProtections is called. These are
// the node's links, and also the NetworkPolicies if this agent does not enforce them.
func (l *Loop) takeoverSources() []string {
	if l.env.Cfg.NetworkPolicy == config.PolicyEnforce {
		return []string{state.Links}
	}
	return []string{state.Links, boundary.KindNetworkPolicy}
}

// knownProtections lists the security features that would be lost if this agent replaced Antrea's flows, as far as the
// agent's own tables show them. It looks for Antrea's WireGuard device, and for NetworkPolicies if this agent does not
// enforce them.
func (l *Loop) knownProtections() (found []string) {
	if l.env.Links.Peek("antrea-wg0").Present {
		found = append(found, "encryption (the WireGuard device antrea-wg0)")
	}
	if mode := l.env.Cfg.NetworkPolicy; mode != config.PolicyEnforce {
		for _, key := range slices.Sorted(maps.Keys(l.env.NetworkPolicies.All())) {
			found = append(found, fmt.Sprintf("NetworkPolicy %s (networkPolicy is %s)", key, mode))
		}
	}
	return found
}

// holdTakeover reports, in the log and in an Event, why the agent does not take over the node from Antrea. It then
// schedules the next check. The slice protections lists the security features that would be lost, and err is any error
// from looking for them.
func (l *Loop) holdTakeover(protections []string, err error) {
	if len(protections) > maxNamedProtections {
		protections = append(protections[:maxNamedProtections], "and more")
	}
	why := "replacing them would drop " + strings.Join(protections, ", ")
	if len(protections) == 0 {
		why = "the agent cannot tell what they protect: " + strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	reason := errors.New("keeping Antrea's flows, because " + why + ". Set dropAntreaProtection: true to go on")
	if l.readErr == nil || l.readErr.Error() != reason.Error() {
		l.env.Log.Error(reason, "Not taking over the node from Antrea")
		l.takeoverAttempts = 0
	}
	l.readErr = reason
	// Repeat the Event every minute, because towtank check shows only the Events of the last two minutes.
	if l.takeoverAttempts%int(time.Minute/takeoverRetry) == 0 {
		node := boundary.Ref{Kind: boundary.KindNode, Name: l.env.Cfg.NodeName}
		l.env.Cluster.Record(node, corev1.EventTypeWarning, "AntreaProtection", reason.Error())
	}
	l.takeoverAttempts++
	l.seams.Clock.AfterFunc(takeoverRetry, boundary.Background, l.awaitTakeover)
}
