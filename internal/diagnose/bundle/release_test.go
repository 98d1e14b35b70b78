package bundle

import (
	"testing"

	. "github.com/onsi/gomega"
)

// Agents of 0.5.0 always had the fast path and untracked gossip, and their snapshots have no such settings.
func TestSnapshotsKeepTheBehaviourOfTheirRelease(t *testing.T) {
	g := NewWithT(t)
	for version, want := range map[string]bool{"0.4.0": false, "0.5.0+013b43f8": true, "0.6.0": false} {
		n := &parsedNode{}
		n.Version = version
		n.applyReleaseDefaults()
		g.Expect(n.Config.FastPath).To(Equal(want), version)
		g.Expect(n.Config.UntrackedGossip).To(Equal(want), version)
	}
}
