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
