package runner_test

import (
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// outcomeRecorder is an Observer that records the outcome of each step.
type outcomeRecorder struct {
	runner.Discard
	list []string
}

func (o *outcomeRecorder) Step(s runner.Step) { o.list = append(o.list, string(s.Outcome)) }

// A step that uses the connection of a skipped step is skipped too.
func TestWhatFollowsASkippedStep(t *testing.T) {
	f, err := lang.Parse("x.scenario", []byte(`nodes n1
pod default/w node=n1 app=w serve=8080/sctp
pod default/c node=n1
apply a.yaml
settle
open s default/c -> svc/default/web
send s
pod-delete backend/s
-- a.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: w}
  ports: [{port: 99, targetPort: 8080, protocol: SCTP}]
`))
	if err != nil {
		t.Fatal(err)
	}
	cannot := func(_ lang.Address, f runner.Flow) string {
		if f.Proto == packet.ProtoSCTP {
			return "no SCTP here"
		}
		return ""
	}
	var o outcomeRecorder
	if _, err := runner.Run(f, runner.Options{Seed: 1, Cannot: cannot}, &o); err != nil {
		t.Fatal(err)
	}
	want := []string{"pass", "pass", "pass", "pass", "pass", "skip", "skip", "skip"}
	if !slices.Equal(o.list, want) {
		t.Errorf("steps: %v, want %v", o.list, want)
	}
}

// Options.Unseen skips the steps that it rejects and the steps that depend on them, and disables the check of via.
func TestUnseen(t *testing.T) {
	f, err := lang.Parse("x.scenario", []byte(`option ip=dual
nodes n1 n2
pod default/a node=n1
pod default/b node=n2
settle
open s default/a -> default/b family=v6
send s expect ok
expect-writes n1 switch=99
probe default/a -> default/b expect ok via=n2
probe default/a -> default/b expect drop via=n2
`))
	if err != nil {
		t.Fatal(err)
	}
	unseen := func(st lang.Step) string {
		if _, ok := st.(lang.ExpectWrites); ok || strings.Contains(st.String(), "family=v6") {
			return "not seen here"
		}
		return ""
	}
	var o outcomeRecorder
	if _, err := runner.Run(f, runner.Options{Seed: 1, Unseen: unseen}, &o); err != nil {
		t.Fatal(err)
	}
	want := []string{"pass", "pass", "pass", "pass", "pass", "skip", "skip", "skip", "pass", "fail"}
	if !slices.Equal(o.list, want) {
		t.Errorf("steps: %v, want %v", o.list, want)
	}
}

// The expectation via= implies a reply, also on a backend that does not compare the path.
func TestUnseenPathStillNeedsAReply(t *testing.T) {
	f, err := lang.Parse("x.scenario", []byte(`nodes n1 n2
pod default/a node=n1
pod default/b node=n2
settle
node-down n2
probe default/a -> default/b expect via=n1
`))
	if err != nil {
		t.Fatal(err)
	}
	skipsNothing := func(lang.Step) string { return "" }
	var o outcomeRecorder
	if _, err := runner.Run(f, runner.Options{Seed: 1, Unseen: skipsNothing}, &o); err != nil {
		t.Fatal(err)
	}
	want := []string{"pass", "pass", "pass", "pass", "pass", "fail"}
	if !slices.Equal(o.list, want) {
		t.Errorf("steps: %v, want %v", o.list, want)
	}
}
