package fuzz_test

import (
	"bytes"
	"os"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
)

// Without an expectation, the judge decides by itself whether the policy was right to drop the Pod's connection.
func TestRoutablePodMayBeDeniedAtAHostPort(t *testing.T) {
	const path = "../pods/routable-pod-at-a-host-port.scenario"
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := lang.Parse(path, bytes.ReplaceAll(text, []byte(" expect drop"), nil))
	if err != nil {
		t.Fatal(err)
	}
	if run := fuzz.Do(f, fuzz.RunOptions{Seed: 1}); run.Wrong != nil || len(run.Findings) > 0 {
		t.Errorf("%v %v", run.Wrong, run.Findings)
	}
}
