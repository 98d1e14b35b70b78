package main

import (
	"strings"
	"testing"

	"towtank/scenarios/gallery"
)

// Each bug scenario on the page must fail with its planted bug, and must not fail without it.
func TestBugsBreakTheirScenarios(t *testing.T) {
	if testing.Short() {
		t.Skip("part of make test-page: it compiles the product once for each bug")
	}
	bugs, err := gallery.Bugs()
	if err != nil {
		t.Fatal(err)
	}
	recorder, err := buildRecorder(bugs, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range bugs {
		if _, err := recordBug(recorder, x); err != nil {
			t.Errorf("bug %d: %v", x.Bug, err)
		}
		x.Bug = 0
		if _, err := recordBug(recorder, x); err == nil || !strings.Contains(err.Error(), "holds with the bug") {
			t.Errorf("%s without a bug: %v, want that it holds", x.Name, err)
		}
	}
}
