package bundle

import (
	"encoding/json"
	"net/netip"
	"reflect"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/inspect/snapshot"
	"towtank/agent/tables"
)

// The membership goes from an agent's tables into a snapshot, and from there into the tables of a dry run.
func TestMembershipKeepsEveryField(t *testing.T) {
	g := NewWithT(t)
	want := boundary.MembersEvent{
		Alive: []string{"n1", "n2"}, Joined: true, EarlierRelease: true, FirstRelease: true, HashOnly: true,
		Readiness:     map[string]boundary.Readiness{"n2": boundary.Recovering},
		Claims:        []boundary.Claim{{IP: netip.MustParseAddr("172.18.0.50")}},
		WithoutClaims: true, Isolated: true, Unattended: []string{"n3"},
		WithoutGrades: true, Silent: []string{"n2"}, Forwarding: []string{"n3"}, Unreachable: []string{"n4"},
		Switchless: []string{"n3"}, Left: []string{"n5"},
	}
	for field, value := range reflect.ValueOf(want).Fields() {
		isState := field.Name != "Missed" // Missed reports a one-time event
		g.Expect(value.IsZero()).To(Equal(!isState), "set the field %s in this test", field.Name)
	}

	ofAgent := &tables.Tables{Cfg: &config.Config{NodeName: "n1"}}
	ofAgent.Apply(want)
	data, err := json.Marshal(snapshot.Node{Members: ofAgent.Members()})
	g.Expect(err).NotTo(HaveOccurred())
	n := &parsedNode{}
	g.Expect(json.Unmarshal(data, &n.Node)).To(Succeed())
	var ofDryRun tables.Tables
	setMembers(&ofDryRun, n.members())
	g.Expect(ofDryRun.Members()).To(Equal(want))
}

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
