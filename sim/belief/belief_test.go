package belief_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/belief"
	"towtank/sim/kube"
)

// Each case lists what a node receives for one Pod, with resource versions, and the version that must be current after
// each step; 0 means that the Pod does not exist.
func TestLatestObservationWins(t *testing.T) {
	for _, c := range []struct{ name, received, want string }{
		{"watch alone", "watch 3, watch 4, deleted 5", "3 4 0"},
		{"late watch", "read 8, watch 7, watch 8, watch 9", "8 8 8 9"},
		{"late watch of an earlier Pod", "read 8, watch 3, deleted 5, watch 8", "8 8 8 8"},
		{"late answer", "watch 9, read 8", "9 9"},
		{"late answer after the deletion", "watch 8, deleted 9, read 8", "8 0 0"},
		{"late answer after a list without the Pod", "list 9, read 8", "0 0"},
		{"late answer after a tombstone", "watch 8, tombstone 8, read 8", "8 0 0"},
		{"restored from a backup", "watch 8, deleted 9, watch 8, list 9", "8 0 8 8"},
		{"deleted while the watch was broken", "read 8, list 9", "8 0"},
		{"list from before the read", "read 8, list 7", "8 8"},
		{"list with the Pod", "read 8, watch 8, list 9", "8 8 8"},
		{"list with an earlier version", "read 8, watch 6, list 7", "8 8 8"},
		{"tombstone of an earlier Pod", "watch 3, read 8, tombstone 3, watch 8, list 9", "3 8 8 8 8"},
		{"tombstones of both Pods", "watch 3, read 8, tombstone 3, list 9", "3 8 8 0"},
	} {
		var r belief.Record
		var got []string
		believed := 0
		for _, text := range strings.Split(c.received, ", ") {
			what, number, _ := strings.Cut(text, " ")
			version, _ := strconv.Atoi(number)
			pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{ResourceVersion: number}}
			deletion := kube.Event{Type: kube.Deleted, Key: "a/p", Object: pod, Tombstone: what == "tombstone"}
			switch {
			case what == "read" && r.Read("a/p", pod),
				what == "watch" && r.Watched(kube.Event{Type: kube.Modified, Key: "a/p", Object: pod}):
				believed = version
			case (what == "deleted" || what == "tombstone") && r.Watched(deletion),
				what == "list" && len(r.Listed(uint64(version))) > 0:
				believed = 0
			}
			got = append(got, fmt.Sprint(believed))
		}
		if got := strings.Join(got, " "); got != c.want {
			t.Errorf("%s: after %s the beliefs are %s, want %s", c.name, c.received, got, c.want)
		}
	}
}
