package membership

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// surveyWithSilentRouter returns the result of a survey by node 0 of a cluster whose router has stopped replying. Only
// the nodes below the number reachable reply to pings. Gossip has lost the nodes in suspects, and the first of them is
// the survey's suspect.
func surveyWithSilentRouter(t *testing.T, seed uint64, nodes, reachable int, suspects []int) reachability {
	t.Helper()
	var replies []func()
	answers := map[string]bool{}
	d := NewDetector("0", time.Minute, Seams{
		Random:  rand.New(rand.NewPCG(seed, 0)).IntN,
		Ping:    func(node string, done func(bool)) { replies = append(replies, func() { done(answers[node]) }) },
		Witness: func(done func(UpstreamResult)) { replies = append(replies, func() { done(RouterSilent) }) },
	})
	for i := 1; i < nodes; i++ {
		m := &member{name: fmt.Sprint(i), state: alive, pingable: true}
		answers[m.name] = i < reachable
		d.members[m.name] = m
		if slices.Contains(suspects, i) {
			m.state = suspected
			d.watched[m.name] = m
		}
	}
	suspect := ""
	if len(suspects) > 0 {
		suspect = fmt.Sprint(suspects[0])
	}
	var results []reachability
	d.survey(suspect, suspect == "", func(r reachability) { results = append(results, r) })
	for i := 0; i < len(replies); i++ { // a reply may cause more pings
		replies[i]()
	}
	if len(results) != 1 {
		t.Fatalf("the survey has reported %d results, want 1", len(results))
	}
	return results[0]
}

// A silent router does not isolate a node that hears the whole cluster, but it isolates a rack of any size.
func TestSurveyWithSilentRouter(t *testing.T) {
	for _, c := range []struct {
		name             string
		nodes, reachable int
		suspects         []int
		want             reachability
	}{
		{"both of two nodes", 2, 2, nil, connected},
		{"all of many nodes", 200, 200, nil, connected},
		{"all but the suspect", 4, 3, []int{3}, connected},
		{"all of many nodes but the suspect", 200, 199, []int{199}, connected},
		{"all but one, while reconnecting", 4, 3, nil, connected},
		{"all but the suspect, while another agent restarts", 5, 4, []int{4, 1}, connected},
		{"alone", 2, 1, []int{1}, isolated},
		{"a rack with two of three nodes", 3, 2, []int{2}, isolated},
		{"a rack with most nodes", 10, 8, []int{9}, isolated},
		{"a rack with most nodes, while reconnecting", 10, 8, nil, isolated},
		{"half of many nodes, before gossip has lost the rest", 200, 100, []int{199}, isolated},
		{"nearly all of many nodes, after gossip has lost the rest", 200, 198, []int{199, 198}, isolated},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range uint64(100) {
				if got := surveyWithSilentRouter(t, seed, c.nodes, c.reachable, c.suspects); got != c.want {
					t.Fatalf("seed %d: reachability is %d, want %d", seed, got, c.want)
				}
			}
		})
	}
}
