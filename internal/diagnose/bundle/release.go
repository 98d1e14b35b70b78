package bundle

import (
	"cmp"
	"strings"

	"towtank/agent/config"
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
