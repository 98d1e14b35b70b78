package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// results writes a file in which the seeds from 1 on need the named exemption as often as counts says.
func results(t *testing.T, name string, counts ...int) string {
	t.Helper()
	var text []byte
	for i, n := range counts {
		text = fmt.Appendf(text, `{"seed":%d,"tally":{"service":{"exempt":{%q:%d}}}}`+"\n", i+1, name, n)
	}
	file := filepath.Join(t.TempDir(), "results.jsonl")
	if err := os.WriteFile(file, text, 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestOnlyALargeRiseFails(t *testing.T) {
	baseline := filepath.Join(t.TempDir(), "baseline.json")
	if err := run(baseline, results(t, "lossy-link", 0, 10, 0, 300, 0, 10, 0, 0), true); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ name, file, want string }{
		{"other seeds", results(t, "lossy-link", 350, 250, 0), ""},
		{"a rare exemption", results(t, "over-bandwidth", 0, 40), ""},
		{"a rise in one seed", results(t, "over-bandwidth", 3, 1352), "--seed 2 --without over-bandwidth"},
		{"a rise in all seeds", results(t, "lossy-link", 400, 400, 400, 400), "1600 failures in 4 seeds"},
		{"no seeds", results(t, "lossy-link"), "results.jsonl:1"},
	} {
		err := run(baseline, c.file, false)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: found the error %v, want %q", c.name, err, c.want)
		}
	}
}
