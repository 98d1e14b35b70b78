// Package slow marks tests that take seconds, so that make test, which passes -short, skips them. go test ./... runs
// them, and CI runs both commands.
package slow

import "testing"

// Test skips the calling test if go test runs with -short.
func Test(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("this test is slow, and runs only without -short")
	}
}
