package guest

import (
	"bytes"
	"encoding/gob"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// A scenario must produce the same report through Serve as when it is run directly. The simulator replaces the guest's
// nodes. The file is not in canonical form, has one failing step, and has one step that aborts the run.
func TestResultsCrossThePort(t *testing.T) {
	f, err := lang.Parse("x.scenario", []byte("\n\nnodes n1\n\n\n\n"+
		"for I in 1..2 {\n\n\npod default/p$I node=n1\n}\nsettle\n"+
		"probe default/p1 -> default/p2 expect drop\nhost n1 : no-such-program\n"))
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := net.Pipe()
	served := make(chan error, 1)
	go func() {
		defer theirs.Close() // or the test would hang if Serve fails
		served <- Serve(theirs, theirs, runner.Run)
	}()
	s := &server{&Guest{Port: ours}, gob.NewEncoder(ours), gob.NewDecoder(ours)}

	var want, got bytes.Buffer
	opts := runner.Options{Seed: 7}
	direct, wantErr := runner.Run(f, opts, &report.JSON{W: &want})
	last, err := s.run(newRequest(f, opts), &report.JSON{W: &got}, func(e runner.End) runner.End {
		e.Wall = direct.Wall
		return e
	})
	if err := errors.Join(err, ours.Close(), <-served); err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(want.String(), got.String()); d != "" || !strings.Contains(got.String(), `"line":14`) {
		t.Errorf("the report:\n%s\n%s", got.String(), d)
	}
	if err := last.Err.asError(); !errors.Is(err, runner.ErrCall) || err.Error() != wantErr.Error() {
		t.Errorf("the error is %v, want %v", err, wantErr)
	}
}

func TestUnsupportedVersionsAreRejected(t *testing.T) {
	for s, want := range map[System]string{
		{"4.19", "3.1"}: `--linux: found "4.19", allowed: 5.10, 6.1, 6.12`,
		{"6.1", "2.17"}: `--openvswitch: found "2.17", allowed: 3.1, 3.5`,
	} {
		if err := s.Check(); err == nil || err.Error() != want {
			t.Errorf("%v: %v, want %s", s, err, want)
		}
	}
}
