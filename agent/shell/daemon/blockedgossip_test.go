//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/record"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/shell"
)

func peerNode(name, address string, ready corev1.ConditionStatus) boundary.ObjectEvent {
	return boundary.ObjectEvent{Kind: boundary.KindNode, Key: name, Object: &corev1.Node{Status: corev1.NodeStatus{
		Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: address}},
		Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}},
	}}}
}

func TestBlockedGossipIsReported(t *testing.T) {
	const behindFirewall, withoutAgent = "192.0.2.2", "192.0.2.3"
	alone := boundary.MembersEvent{Joined: true, Alive: []string{"n1"}}
	pinging := boundary.MembersEvent{Joined: true, Alive: []string{"n1"}, Unattended: []string{"n2"}}
	together := boundary.MembersEvent{Joined: true, Alive: []string{"n1", "n2"}}
	ready := peerNode("n2", behindFirewall, corev1.ConditionTrue)
	dead := peerNode("n2", behindFirewall, corev1.ConditionUnknown)
	stopped := peerNode("n3", withoutAgent, corev1.ConditionTrue)
	warns := MatchRegexp("^Warning GossipBlocked .* on n2, .*ct state.*untrackedGossip: false")
	ends := HavePrefix("Normal GossipBlockedResolved")
	for name, c := range map[string]struct {
		// The watchdog gets the events in later one minute after those in first.
		first, later []any
		// last matches the last Event after ten minutes.
		last OmegaMatcher
	}{
		"the node replies to pings": {[]any{ready, pinging}, nil, warns},
		"the gossip forgets it":     {[]any{ready, pinging}, []any{alone}, warns},
		"pings are blocked too":     {[]any{ready, alone}, nil, warns},
		"another agent is stopped":  {[]any{ready, stopped, alone}, nil, warns},
		"the firewall is opened":    {[]any{ready, pinging}, []any{together}, ends},
		"only an agent is stopped":  {[]any{stopped, alone}, nil, BeEmpty()},
		"the node is dead":          {[]any{ready, alone}, []any{dead}, BeEmpty()},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newGossipWatchdog(&config.Config{NodeName: "n1", GossipPort: 10351, UntrackedGossip: true})
			w.isBlocked = func(_ context.Context, port netip.AddrPort) bool {
				return port.Addr().String() == behindFirewall
			}
			recorder := record.NewFakeRecorder(100)
			go w.report(t.Context(), shell.NewLacks(recorder, "n1"))
			for _, ev := range c.first {
				w.observe(ev)
			}
			time.Sleep(time.Minute + time.Second)
			for _, ev := range c.later {
				w.observe(ev)
			}
			time.Sleep(9 * time.Minute)
			last := ""
			for len(recorder.Events) > 0 {
				last = <-recorder.Events
			}
			NewWithT(t).Expect(last).To(c.last, name)
		})
	}
}
