package observe

import (
	"net/netip"
	"testing"
	"time"

	"towtank/agent/observe/flowrecord"
)

// The record of the server's node may arrive after Take has returned the client's record. It is then dropped, unless it
// changes the verdict.
func TestLateRecordFromServerNode(t *testing.T) {
	client := flowrecord.End{Address: netip.MustParseAddr("10.0.1.2")}
	server := flowrecord.End{Address: netip.MustParseAddr("10.0.2.2")}
	edge := flowrecord.Edge{Client: client, Server: server, Verdict: flowrecord.Allowed}
	leaves := flowrecord.Record{Node: "n1", Edge: edge}
	arrives := leaves
	leaves.Client.Node = "n1"
	arrives.Node = "n2"
	arrives.Server.Node = "n2"
	for verdict, more := range map[flowrecord.Verdict]int{flowrecord.Allowed: 0, flowrecord.Dropped: 1} {
		var m Merger
		now := time.Now()
		m.Add(leaves, now)
		if early, due := m.Take(now.Add(-MergeDelay)), m.Take(now); len(early) != 0 || len(due) != 1 {
			t.Fatalf("took %d records early, and %d when they were due", len(early), len(due))
		}
		arrives.Verdict = verdict
		m.Add(arrives, now.Add(3*MergeDelay))
		got := m.Take(now.Add(3 * MergeDelay))
		if len(got) != more || (more > 0 && (got[0].Verdict != verdict || got[0].Client.Node != "n1")) {
			t.Errorf("%s: got %+v", verdict, got)
		}
		m.Take(now.Add(2 * maxClockSkew))
		if len(m.queue)+len(m.unmatched) > 0 {
			t.Errorf("%s: %d records are kept for good", verdict, len(m.queue)+len(m.unmatched))
		}
	}
}

// During a one-hour watch, one agent records all the time, one restarts shortly before the end, and one pauses because
// it has lost its lease. Records that were lost before the watch do not count.
func TestDuring(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	end := start.Add(time.Hour)
	var first []Answer
	for _, node := range []string{"whole", "restarted", "paused"} {
		page := &flowrecord.Page{Started: start, Now: start, Seconds: 500, Lost: 7}
		first = append(first, Answer{Node: node, Page: page})
	}
	last := []Answer{
		{Node: "whole", Page: &flowrecord.Page{Started: start, Now: end, Seconds: 4099, Lost: 7}},
		{Node: "restarted", Page: &flowrecord.Page{Started: end.Add(-time.Minute), Now: end, Seconds: 60}},
		{Node: "paused", Page: &flowrecord.Page{Started: start, Now: end, Seconds: 2300, Lost: 7}},
	}
	nodes := File(&Objects{}, During(first, last, time.Hour), &Filter{}).Nodes
	for i, want := range []time.Duration{0, 59 * time.Minute, 30 * time.Minute} {
		if n := nodes[i]; n.Paused() != want || n.Lost > 0 {
			t.Errorf("%s has paused for %s, want %s; it has lost %d", n.Name, n.Paused(), want, n.Lost)
		}
	}
}
