// Package slow marks tests that take seconds, so that make test, which passes -short, skips them. make test-all and
// go test ./... run them, and CI runs the latter.
package slow

import "testing"

// Test skips the calling test if go test runs with -short.
func Test(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("this test is slow, and runs only without -short")
	}
}
