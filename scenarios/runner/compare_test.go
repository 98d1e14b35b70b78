package runner

import (
	"testing"

	"towtank/scenarios/lang"
	"towtank/sim"
)

// withoutNodes is a backend that only answers the question for its nodes.
type withoutNodes struct{ Tank }

func (withoutNodes) Nodes() []Machine { return nil }

// A connection whose path the backend has not seen excuses no other connection.
func TestUnseenPathOfOneConnection(t *testing.T) {
	f, err := lang.Parse("x.scenario", []byte("nodes n1 n2\nprobe node/n1 -> node/n2 count=2 expect drop via=n2\n"))
	if err != nil {
		t.Fatal(err)
	}
	expect := f.Lines[1].Step.(lang.Probe).Expect
	unseen := sim.Result{Verdict: sim.Drop, PathUnseen: true}
	for _, c := range []struct {
		name  string
		other sim.Result
		fails bool
	}{
		{"the expected node", sim.Result{Verdict: sim.Drop, Via: "n2"}, false},
		{"another node", sim.Result{Verdict: sim.Drop, Via: "n1"}, true},
		{"a request that was never sent", sim.Result{Verdict: sim.Drop}, true},
	} {
		m := matcher{tank: withoutNodes{}, resolver: &resolver{tank: withoutNodes{}}, opts: &Options{}}
		var s Step
		m.checkResults(&s, expect, []sim.Result{unseen, c.other})
		if failed := s.Outcome == Fail; failed != c.fails {
			t.Errorf("%s: failed is %t, want %t: %s", c.name, failed, c.fails, s.Detail)
		}
	}
}
