package bundle

import (
	"regexp"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/tables"
)

// These match the versions of agents that lack a feature. Their snapshots have no field that reports its absence.
var (
	hashOnlyRelease      = regexp.MustCompile(`^0\.[0-3]\.`)
	releaseWithoutClaims = regexp.MustCompile(`^0\.[0-4]\.`)
)

// applyReleaseDefaults sets what the node's version did without having a setting for it.
func (n *parsedNode) applyReleaseDefaults() {
	if strings.HasPrefix(n.Version, "0.5.") {
		n.Config.FastPath = true
		n.Config.UntrackedGossip = true
	}
}

// members returns the cluster membership that the node's agent saw, including the flags that older agents do not
// report.
func (n *parsedNode) members() boundary.MembersEvent {
	e := n.Members
	e.HashOnly = e.HashOnly || hashOnlyRelease.MatchString(n.Version)
	e.WithoutClaims = e.WithoutClaims || releaseWithoutClaims.MatchString(n.Version)
	return e
}

// setMembers stores the membership e in t. It is the inverse of t.Members.
func setMembers(t *tables.Tables, e boundary.MembersEvent) {
	t.Alive = e.Alive
	t.MembersKnown = e.Joined
	t.EarlierRelease = e.EarlierRelease
	t.FirstRelease = e.FirstRelease
	t.HashOnly = e.HashOnly
	t.Readiness = e.Readiness
	t.Claims = e.Claims
	t.WithoutClaims = e.WithoutClaims
	t.Isolated = e.Isolated
	t.Unattended = e.Unattended
}
