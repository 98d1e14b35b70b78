package observe

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"towtank/agent/observe/flowrecord"
)

// scalingCluster replaces its node "old" by the node "new" at some time.
type scalingCluster struct {
	Cluster
	at time.Time
}

func (c scalingCluster) Nodes() []string {
	if time.Now().Before(c.at) {
		return []string{"old"}
	}
	return []string{"new"}
}

func (c scalingCluster) Pages(_ context.Context, node string, _ flowrecord.Query, length time.Duration,
	each func(*flowrecord.Page)) error {
	if !slices.Contains(c.Nodes(), node) {
		return errors.New("it has no agent")
	}
	each(&flowrecord.Page{})
	time.Sleep(length) // a real agent is watched for that long
	return nil
}

func TestFollowReportsNodesThatComeAndGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Reader{Cluster: scalingCluster{at: time.Now().Add(5 * time.Second)}}
		ctx, cancel := context.WithTimeout(t.Context(), streamDuration+20*time.Second)
		defer cancel()
		var got []string
		for a := range r.Follow(ctx) {
			got = append(got, fmt.Sprint(a.Node, " joined=", a.Joined, " ", a.Err))
		}
		want := []string{"old joined=false <nil>", "new joined=true <nil>", "old joined=false it has no agent",
			"new joined=false <nil>"}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if nodes := r.Nodes(); !slices.Equal(nodes, []string{"old", "new"}) {
			t.Errorf("a file would list the nodes %q, want both", nodes)
		}
	})
}
