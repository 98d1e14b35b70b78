package shell

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
)

// A watch from version 100 with a timeout of five minutes ends, and the reflector asks for the next one. e2e/serve
// tests a restore of a real etcd.
func TestWhenAWatchIsResumed(t *testing.T) {
	expired := Satisfy(apierrors.IsResourceExpired)
	for name, c := range map[string]struct {
		endsAfter time.Duration
		version   string
		watchErr  error
		failsOnce bool
		want      OmegaMatcher
		lists     int
		isOutage  bool
	}{
		"timeout":        {endsAfter: 5 * time.Minute, want: Succeed()},
		"another server": {endsAfter: time.Minute, version: "100", want: Succeed(), lists: 1},
		"hidden restore": {endsAfter: time.Minute, version: "40", want: expired, lists: 1},
		"paused agent":   {endsAfter: time.Hour, version: "40", want: expired, lists: 1},
		"refused":        {watchErr: syscall.ECONNREFUSED, want: expired, isOutage: true},
		"HTTP proxy":     {watchErr: apierrors.NewServiceUnavailable("no server"), want: expired, isOutage: true},
		"one refusal":    {watchErr: syscall.ECONNREFUSED, failsOnce: true, version: "100", want: Succeed(), lists: 1},
		"overload": {
			watchErr: apierrors.NewTooManyRequests("busy", 1), want: Satisfy(apierrors.IsTooManyRequests),
			isOutage: true,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := NewWithT(t)
			lists := 0
			var watchErr error
			opener := &watchOpener{
				kind: "Node", outage: &outageTracker{},
				list: func(context.Context, metav1.ListOptions) (runtime.Object, error) {
					lists++
					return &corev1.NodeList{ListMeta: metav1.ListMeta{ResourceVersion: c.version}}, nil
				},
				watch: func(context.Context, metav1.ListOptions) (watch.Interface, error) {
					err := watchErr
					if c.failsOnce {
						watchErr = nil
					}
					return watch.NewFake(), err
				},
			}
			options := metav1.ListOptions{ResourceVersion: "100", TimeoutSeconds: new(int64(300))}
			g.Expect(opener.open(t.Context(), options)).NotTo(BeNil())
			time.Sleep(c.endsAfter) // on virtual time
			watchErr = c.watchErr
			_, err := opener.open(t.Context(), options)
			g.Expect(err).To(c.want, name)
			g.Expect(lists).To(Equal(c.lists), name)
			g.Expect(opener.outage.oldest() != nil).To(Equal(c.isOutage), name)
		})
	}
}
