package restart_test

import (
	"errors"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/boundary/restart"
)

func TestOnlyARestoreNeedsARestart(t *testing.T) {
	const pod, peer = boundary.KindPod, boundary.KindPeerPod
	object := func(kind, key string, version uint64) any {
		return boundary.ObjectEvent{Kind: kind, Key: key, Object: &corev1.Pod{}, Version: version}
	}
	list := func(kind string, version uint64) any { return boundary.ListedEvent{Kind: kind, Version: version} }
	for _, c := range []struct {
		name string
		last any
		want bool
	}{
		{"a newer object", object(pod, "a", 21), false},
		{"an older object with another name, from a list", object(pod, "b", 5), false},
		{"an object without a version", object(pod, "a", 0), false},
		{"a list without changes", list(pod, 20), false},
		{"the first list of another kind, which lags", list(boundary.KindNode, 3), false},
		{"a new watch of all Pods, which lags", list(peer, 3), false},
		{"an older list", list(pod, 19), true},
		{"an older version of an object", object(pod, "a", 9), true},
	} {
		var v restart.Versions
		for _, kind := range []string{pod, peer} {
			for _, ev := range []any{list(kind, 10), boundary.SyncedEvent{Kind: kind}, object(kind, "a", 20)} {
				if err := v.Check(ev); err != nil {
					t.Fatal(err)
				}
			}
		}
		if err := v.Check(c.last); errors.Is(err, restart.ErrNeeded) != c.want {
			t.Errorf("%s: got %v, want a restart: %t", c.name, err, c.want)
		}
	}
}
