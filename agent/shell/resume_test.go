package shell

import (
	"context"
	"syscall"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
)

func TestWatchIsNotResumedAfterARestore(t *testing.T) {
	g := NewWithT(t)
	lists := 0
	version := "100"
	var down error
	start := resumeIfCurrent(func(context.Context, metav1.ListOptions) (runtime.Object, error) {
		lists++
		return &corev1.NodeList{ListMeta: metav1.ListMeta{ResourceVersion: version}}, down
	}, func(context.Context, metav1.ListOptions) (watch.Interface, error) { return watch.NewFake(), down })
	resume := func() error {
		_, err := start(t.Context(), metav1.ListOptions{ResourceVersion: "100"})
		return err
	}
	g.Expect(resume()).To(Succeed())
	g.Expect(lists).To(BeZero())

	down = syscall.ECONNREFUSED
	g.Expect(resume()).To(MatchError(down))
	down = nil
	g.Expect(resume()).To(Succeed())

	down = syscall.ECONNREFUSED
	g.Expect(resume()).To(MatchError(down))
	down = nil
	version = "40"
	g.Expect(resume()).To(Satisfy(apierrors.IsResourceExpired))
}
