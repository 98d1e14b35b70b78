package shell_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/tools/record"

	"towtank/agent/shell"
)

// TestLacksAreReportedOnceAMinute has something be missing for a moment, which is no news, and then for minutes.
func TestLacksAreReportedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := record.NewFakeRecorder(100)
		lacks := shell.NewLacks(recorder, "n1")
		for range 3 {
			lacks.Say("OpenVSwitchMissing", "no socket")
			// Sleep until it is said again; by synctest's clock that takes no time.
			time.Sleep(time.Second)
		}
		if n := len(recorder.Events); n != 0 {
			t.Errorf("%d Events after three seconds", n)
		}
		for range 180 {
			lacks.Say("OpenVSwitchMissing", "no socket")
			// Sleep until it is said again; by synctest's clock that takes no time.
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
