package kube

import "testing"

// Apply never panics, and accepts a second time any input that it has accepted once.
func FuzzApply(f *testing.F) {
	for _, seed := range []string{guestbook, webService, pool, appService, manifestOf(1),
		deploymentOf("DaemonSet", "d", "", "")} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) > 1<<13 {
			return
		}
		w := newWorld(t, "dual")
		if _, err := w.Apply(data, "f"); err != nil {
			return
		}
		if _, err := w.Apply(data, "f"); err != nil {
			t.Fatalf("applied once, then refused: %v\n%s", err, data)
		}
	})
}
