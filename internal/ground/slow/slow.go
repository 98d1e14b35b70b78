// Package slow keeps tests that take seconds out of make test, which passes -short. go test ./... runs them, and CI runs
// both commands.
package slow

import "testing"

// Test skips the calling test in a short run.
func Test(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("this test is slow, and runs only without -short")
	}
}
