package state

import (
	"strconv"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
)

// The watch and live reads race. Each case lists the events that the agent receives for one Pod, and the version that
// it must keep.
func TestLiveReadsAndWatches(t *testing.T) {
	pod := func(version uint64, node string) *corev1.Pod {
		meta := metav1.ObjectMeta{Namespace: "d", Name: "a", ResourceVersion: strconv.FormatUint(version, 10)}
		return &corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{NodeName: node}}
	}
	read := func(v uint64) any { return ReadEvent{pod(v, "n1")} }
	watched := func(v uint64) any {
		return boundary.ObjectEvent{Kind: boundary.KindPod, Key: "d/a", Object: pod(v, "n1"), Version: v}
	}
	deleted := func(v uint64) any { return boundary.ObjectEvent{Kind: boundary.KindPod, Key: "d/a", Version: v} }
	listed := func(v uint64) any { return boundary.ListedEvent{Kind: boundary.KindPod, Version: v} }
	const absent = 0
	for name, c := range map[string]struct {
		events []any
		want   uint64
	}{
		"late watch":                    {[]any{read(5), watched(3)}, 5},
		"watch overtakes":               {[]any{read(5), watched(3), watched(7)}, 7},
		"late answer":                   {[]any{watched(7), read(5)}, 7},
		"answer after the deletion":     {[]any{watched(5), deleted(7), read(5)}, absent},
		"answer after a list":           {[]any{listed(7), read(5)}, absent},
		"predecessor is deleted":        {[]any{watched(2), read(5), deleted(3)}, 5},
		"old list lacks a predecessor":  {[]any{watched(2), read(5), deleted(0), listed(4)}, 5},
		"new list lacks both":           {[]any{watched(2), read(5), deleted(0), listed(6)}, absent},
		"new list has the Pod":          {[]any{read(5), watched(5), listed(6)}, 5},
		"list after the watch had it":   {[]any{watched(5), read(5), listed(6)}, 5},
		"Pod of another node":           {[]any{ReadEvent{pod(5, "n2")}}, absent},
		"deletion after the watch came": {[]any{read(5), watched(5), deleted(0)}, absent},
	} {
		t.Run(name, func(t *testing.T) {
			s := New(&config.Config{NodeName: "n1"})
			for _, e := range c.events {
				s.Apply(e)
			}
			var got uint64
			if p := s.Pods.Get("d/a"); p != nil {
				got = boundary.VersionOf(p)
			}
			NewWithT(t).Expect(got).To(Equal(c.want))
		})
	}
}
