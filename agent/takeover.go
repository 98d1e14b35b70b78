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
	"towtank/agent/internal/state"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

// Antrea's flows may enforce policies or encrypt traffic in ways that this agent does not. An agent that finds those
// flows therefore does not accept its first dump until it knows that nothing is lost, or is told to go on. Without a
// dump the loop renders and writes nothing, and is unready.

const (
	takeoverRetry = 15 * time.Second
	// maxNamedProtections is how many protections the reason names.
	maxNamedProtections = 10
)

// isAntreaObject reports whether an object shows that Antrea set up the bridge and no agent has taken it over. The gateway
// port shows it even if Antrea's cookies look like ours.
func isAntreaObject(o datapath.Object) bool {
	if p, ok := o.(*ovsdb.Port); ok {
		return p.Role() == ovsdb.RoleGateway && p.ExternalID(ovsdb.OurExternalID+"type") == ""
	}
	return o.Kind() == datapath.KindRound
}

// addsOwnPort reports whether an op creates a gateway or tunnel port that Antrea had no use for. It cannot wait for the
// Change that replaces Antrea's flows, because our flows need the port's number.
func addsOwnPort(op datapath.Op) bool {
	return op.Kind() == datapath.KindPort && op.Old == nil && slices.Contains(op.Units, tables.HostUnit)
}

// mayTakeOver reports whether the loop may go on with a dump of the switch.
func (l *Loop) mayTakeOver(sw []datapath.Object) bool {
	return l.dumped || l.takeoverAllowed || l.env.Cfg.DropAntreaProtection || !slices.ContainsFunc(sw, isAntreaObject)
}

// awaitTakeover has the node read again once taking it over drops no protection.
func (l *Loop) awaitTakeover() {
	if l.turns.Stopped() {
		return
	}
	decide := func(found []string, err error) {
		if source := l.state.View.Missing(l.takeoverSources()...); source != "" {
			l.readErr = errors.New(state.Waiting(source))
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

// takeoverSources returns what knownProtections reads.
func (l *Loop) takeoverSources() []string {
	if l.env.Cfg.NetworkPolicy == config.PolicyEnforce {
		return []string{state.Links}
	}
	return []string{state.Links, boundary.KindNetworkPolicy}
}

// knownProtections names the protections that the tables show.
func (l *Loop) knownProtections() (found []string) {
	if l.env.Links["antrea-wg0"].Present {
		found = append(found, "encryption (the WireGuard device antrea-wg0)")
	}
	if mode := l.env.Cfg.NetworkPolicy; mode != config.PolicyEnforce {
		for _, key := range slices.Sorted(maps.Keys(l.env.NetworkPolicies)) {
			found = append(found, fmt.Sprintf("NetworkPolicy %s (networkPolicy is %s)", key, mode))
		}
	}
	return found
}

func (l *Loop) holdTakeover(found []string, err error) {
	if len(found) > maxNamedProtections {
		found = append(found[:maxNamedProtections], "and more")
	}
	why := "replacing them would drop " + strings.Join(found, ", ")
	if len(found) == 0 {
		why = "the agent cannot tell what they protect: " + strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	reason := errors.New("keeping Antrea's flows, because " + why + ". Set dropAntreaProtection: true to go on")
	if l.readErr == nil || l.readErr.Error() != reason.Error() {
		l.env.Log.Error(reason, "Not taking the node over")
		l.takeoverAttempts = 0
	}
	l.readErr = reason
	// towtank check shows the Events of the last two minutes.
	if l.takeoverAttempts%int(time.Minute/takeoverRetry) == 0 {
		node := boundary.Ref{Kind: boundary.KindNode, Name: l.env.Cfg.NodeName}
		l.env.Cluster.Record(node, corev1.EventTypeWarning, "AntreaProtection", reason.Error())
	}
	l.takeoverAttempts++
	l.seams.Clock.AfterFunc(takeoverRetry, boundary.Background, l.awaitTakeover)
}
