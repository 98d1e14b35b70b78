package bundle

import (
	"regexp"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/tables"
)

// These patterns match the versions of old agents whose snapshots lack a flag of boundary.MembersEvent. hashOnlyRelease
// implies the flag HashOnly, and releaseWithoutClaims implies the flag WithoutClaims.
var (
	hashOnlyRelease      = regexp.MustCompile(`^0\.[0-3]\.`)
	releaseWithoutClaims = regexp.MustCompile(`^0\.[0-4]\.`)
)

// applyReleaseDefaults turns on FastPath and UntrackedGossip in the node's configuration if its agent is of release
// 0.5. That release used both features without having settings for them.
func (n *parsedNode) applyReleaseDefaults() {
	if strings.HasPrefix(n.Version, "0.5.") {
		n.Config.FastPath = true
		n.Config.UntrackedGossip = true
	}
}

// members returns the cluster membership that the node's agent saw. Older agents do not report the flags HashOnly and
// WithoutClaims, so these are derived from the agent's version.
func (n *parsedNode) members() boundary.MembersEvent {
	e := n.Members
	e.HashOnly = e.HashOnly || hashOnlyRelease.MatchString(n.Version)
	e.WithoutClaims = e.WithoutClaims || releaseWithoutClaims.MatchString(n.Version)
	return e
}

// setMembers stores the cluster membership from the event e in the agent's tables t. It is the inverse of t.Members.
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
