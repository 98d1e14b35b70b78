package runner_test

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim"
)

func mustParse(t *testing.T, text string) *lang.File {
	t.Helper()
	f, err := lang.Parse("x.scenario", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// The file's datapath option overrides Options.Datapath, and line prefixes match the resulting datapath.
func TestDatapathOfARun(t *testing.T) {
	const steps = "nodes n1\n[kernel] mark\n[!kernel] mark\n[sim] mark\n[netns] mark\n"
	for _, c := range []struct{ file, run, want string }{
		{"ip=v4", "", "system"}, {"ip=v4", "userspace", "netdev"},
		{"datapath=kernel", "", "system"}, {"datapath=userspace", "kernel", "netdev"},
	} {
		var o outcomeRecorder
		got := ""
		opts := runner.Options{Datapath: c.run, NoEnd: true, Hook: func(w *sim.World) { got = w.Options().Datapath }}
		if _, err := runner.Run(mustParse(t, "option "+c.file+"\n"+steps), opts, &o); err != nil {
			t.Fatal(err)
		}
		want := []string{"skip", "pass", "pass", "skip"}
		if c.want == "system" {
			want[0], want[1] = want[1], want[0]
		}
		if got != c.want || !slices.Equal(o.list[2:], want) {
			t.Errorf("%+v: datapath %s, steps %v", c, got, o.list)
		}
	}
	_, err := runner.Run(mustParse(t, steps), runner.Options{Datapath: "system"}, &outcomeRecorder{})
	if !errors.Is(err, runner.ErrCall) {
		t.Errorf("a datapath that is none: %v", err)
	}
}

func TestBackendsSkipADatapathThatTheyLack(t *testing.T) {
	for backend, datapath := range map[string]string{
		"netns": "kernel", "ovsdummy": "kernel", "kernel": "userspace", "cluster": "kernel",
	} {
		f := mustParse(t, "option datapath="+datapath+"\nnodes n1\n")
		end, err := runner.Run(f, runner.Options{Backend: backend}, &outcomeRecorder{})
		if err != nil || end.Outcome != runner.Skip || !strings.Contains(end.Why, datapath+" datapath") ||
			f.RunsOn(backend) {
			t.Errorf("%s with datapath=%s: %s, %q, %v", backend, datapath, end.Outcome, end.Why, err)
		}
	}
}

// A probe whose FIN is lost fails with any expected verdict, and the report shows where the FIN was dropped.
func TestLostCloseFailsAProbe(t *testing.T) {
	for rule, want := range map[string]string{
		"INPUT -p tcp --tcp-flags FIN FIN -j DROP":   "the client's FIN did not reach the server",
		"OUTPUT -p tcp --tcp-flags FIN FIN -j DROP":  "the server's FIN did not reach the client",
		"INPUT -p tcp --tcp-flags FIN FIN -j REJECT": "the client's FIN was refused",
	} {
		f := mustParse(t, "nodes n1\npod default/a node=n1\npod default/b node=n1\nsettle\n"+
			"host default/b : iptables -A "+rule+"\nprobe default/a -> default/b expect ok|drop|reject\n")
		var b bytes.Buffer
		end, err := runner.Run(f, runner.Options{NoEnd: true}, &report.Text{W: &b})
		text := b.String()
		if err != nil || end.Failed != 1 || !strings.Contains(text, "default/b answered, but "+want) ||
			!strings.Contains(text, "got   unclosed") || !strings.Contains(text, "filter "+strings.Fields(rule)[0]) {
			t.Errorf("%s: %v\n%s", rule, err, text)
		}
	}
}
