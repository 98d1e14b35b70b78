package check

import (
	"context"
	"fmt"
	"slices"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/ptr"
)

const (
	// recheckAttempts is more than one because the nodes may still be busy with the earlier probes.
	recheckAttempts = 2
	// maxConfirmedFailures is the number of probes that must fail alone before recheck stops.
	maxConfirmedFailures = 2
)

// recheck repeats the failed probes one at a time. On busy nodes, the concurrent probes delay each other beyond the
// time that a client waits for an answer. A repeated probe must meet the same requirements as before.
func recheck(ctx context.Context, probes []*probe) {
	confirmed := 0
	hasRecovered := false
	for _, t := range probes {
		if t.ok {
			continue
		}
		for i := 0; i < recheckAttempts && !t.ok; i++ {
			t.attemptUntilDone(ctx)
		}
		switch {
		case t.ok:
			t.passedAlone = true
			hasRecovered = true
		case ctx.Err() == nil:
			confirmed++
		case hasRecovered && confirmed == 0:
			t.skipped = true // It still fails, but nothing points to a fault of the network.
		}
		if confirmed == maxConfirmedFailures {
			return
		}
	}
}

// loadAdvice returns a line of advice if any probe passed only in recheck.
func loadAdvice(probes []*probe) []Check {
	late := slices.DeleteFunc(slices.Clone(probes), func(t *probe) bool { return !t.passedAlone })
	if len(late) == 0 {
		return nil
	}
	text := fmt.Sprintf("%d of %d tests passed only when they were repeated one at a time: the nodes are overloaded, "+
		"or the network loses packets", len(late), len(probes))
	return []Check{{What: "Advice", To: text, OK: true, Advice: true}}
}

// awaitEndpoints waits until the ready endpoints of the test Service are exactly the clients on the Pod network. It
// gives up silently after a while, because the probes then report the effect.
func (s *testNamespace) awaitEndpoints(ctx context.Context, clients []*client) {
	want := sets.New[string]()
	for _, c := range clients {
		if c.inPodNetwork {
			want.Insert(c.node)
		}
	}
	isUpToDate := func(ctx context.Context) (bool, error) {
		list, err := s.Kube.DiscoveryV1().EndpointSlices(s.name).List(ctx, metav1.ListOptions{})
		return err == nil && readyNodes(list.Items).Equal(want), err
	}
	_ = wait.PollUntilContextTimeout(ctx, 250*time.Millisecond, s.timeouts.retry, true, isUpToDate)
}

// readyNodes returns the nodes that have a ready endpoint in the given slices.
func readyNodes(list []discoveryv1.EndpointSlice) sets.Set[string] {
	nodes := sets.New[string]()
	for i := range list {
		for _, e := range list[i].Endpoints {
			if ptr.Deref(e.Conditions.Ready, true) {
				nodes.Insert(ptr.Deref(e.NodeName, ""))
			}
		}
	}
	return nodes
}
