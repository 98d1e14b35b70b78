package bundle

import (
	"cmp"
	"regexp"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/config"
)

// These patterns match the versions of old agents, which assign IP addresses to nodes by older rules. A flag in
// boundary.MembersEvent selects each set of older rules, but the old agents do not report these flags. An agent that
// matches hashOnlyRelease needs the flag HashOnly, and so on.
var (
	hashOnlyRelease      = regexp.MustCompile(`^0\.[0-3]\.`)
	releaseWithoutClaims = regexp.MustCompile(`^0\.[0-4]\.`)
	releaseWithoutGrades = regexp.MustCompile(`^0\.[0-5]\.`)
)

// applyReleaseDefaults adds to n.Config the settings that the agent's release used but did not report. An agent that
// reports no policy mode has no support for policies. Release 0.5 always behaved as if the settings FastPath and
// UntrackedGossip were true.
func (n *parsedNode) applyReleaseDefaults() {
	n.Config.NetworkPolicy = cmp.Or(n.Config.NetworkPolicy, config.PolicyOff)
	if strings.HasPrefix(n.Version, "0.5.") {
		n.Config.FastPath = true
		n.Config.UntrackedGossip = true
	}
}

// members returns the agent's view of the other agents, such as which nodes are alive. If the agent is of an old
// release, members also sets the flags that select that release's rules for assigning IP addresses to nodes, such as
// HashOnly. Old agents do not report these flags themselves.
func (n *parsedNode) members() boundary.MembersEvent {
	e := n.Members
	e.HashOnly = e.HashOnly || hashOnlyRelease.MatchString(n.Version)
	e.WithoutClaims = e.WithoutClaims || releaseWithoutClaims.MatchString(n.Version)
	e.WithoutGrades = e.WithoutGrades || releaseWithoutGrades.MatchString(n.Version)
	return e
}

