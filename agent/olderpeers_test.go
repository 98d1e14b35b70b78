package agent

import (
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/config"
	"towtank/agent/state"
)

func TestOlderPeersAreReportedOnce(t *testing.T) {
	c := &eventRecorder{}
	l := &Loop{env: &concern.Env{State: state.New(&config.Config{NodeName: "n1"}), Cluster: c, Log: klog.Logger{}}}
	for _, older := range [][]string{nil, {"n2"}, {"n2"}, {"n2", "n3"}, {"n3"}, nil, nil} {
		members := boundary.MembersEvent{Older: older}
		l.reportOlderPeers(members)
		l.env.Membership.Older = older
	}
	NewWithT(t).Expect(c.messages).To(HaveExactElements(
		And(HavePrefix("The agents of n2 are older"), HaveSuffix("upgrade to 0.8.0 first.")),
		MatchRegexp("^The agents of n2.* n3 are older"),
		"No agent older than 0.6.0 is left."))
}
