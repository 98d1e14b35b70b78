package shell_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/tools/record"

	"towtank/agent/shell"
)

// A prerequisite that is missing for three seconds causes no Event. If it stays missing, there is one Event a minute.
func TestLacksAreReportedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := record.NewFakeRecorder(100)
		lacks := shell.NewLacks(recorder, "n1")
		for range 3 {
			lacks.Say("OpenVSwitchMissing", "no socket")
			// Virtual time: wait until the next check.
			time.Sleep(time.Second)
		}
		if n := len(recorder.Events); n != 0 {
			t.Errorf("%d Events after three seconds", n)
		}
		for range 180 {
			lacks.Say("OpenVSwitchMissing", "no socket")
			// Virtual time: wait until the next check.
			time.Sleep(time.Second)
		}
		if n := len(recorder.Events); n != 3 {
			t.Errorf("%d Events in three minutes, want 3", n)
		}
		if e := <-recorder.Events; !strings.Contains(e, "Warning OpenVSwitchMissing no socket") {
			t.Errorf("the Event is %q", e)
		}
	})
}

// The end of a problem is recorded once, and only if the problem was. A problem that returns is recorded again.
func TestTheEndOfALackIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := record.NewFakeRecorder(100)
		lacks := shell.NewLacks(recorder, "n1")
		lacks.Say("RightsMissing", "forbidden")
		lacks.Resolve("RightsMissing")
		// Virtual time: wait until the problem has lasted.
		time.Sleep(10 * time.Second)
		lacks.Say("RightsMissing", "forbidden")
		lacks.Resolve("RightsMissing")
		lacks.Resolve("RightsMissing")
		lacks.Say("RightsMissing", "forbidden")
		close(recorder.Events)
		var got []string
		for e := range recorder.Events {
			got = append(got, strings.Join(strings.Fields(e)[:2], " "))
		}
		const want = "Warning RightsMissing, Normal RightsMissingResolved, Warning RightsMissing"
		if strings.Join(got, ", ") != want {
			t.Errorf("got the Events %q, want %s", got, want)
		}
	})
}

// A process ends the warning of an earlier process once, and records nothing if there was no warning.
func TestAStartEndsOnlyWarningsThatWereRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := record.NewFakeRecorder(100)
		dir := t.TempDir()
		start := func() *shell.Lacks {
			lacks := shell.NewLacks(recorder, "n1")
			lacks.Dir = dir
			return lacks
		}
		first := start()
		first.Pass("OtherCNIPlugin")
		first.Say("OtherCNIPlugin", "flannel")
		// Virtual time: wait until the problem has lasted.
		time.Sleep(10 * time.Second)
		first.Say("OtherCNIPlugin", "flannel")
		start().Pass("OtherCNIPlugin")
		start().Pass("OtherCNIPlugin")
		close(recorder.Events)
		var got []string
		for e := range recorder.Events {
			got = append(got, strings.Fields(e)[1])
		}
		if want := "OtherCNIPlugin OtherCNIPluginResolved"; strings.Join(got, " ") != want {
			t.Errorf("got the Events %q, want %s", got, want)
		}
	})
}
