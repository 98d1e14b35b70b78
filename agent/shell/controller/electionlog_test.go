package controller_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-logr/logr/funcr"
	. "github.com/onsi/gomega"
	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"

	crdfake "towtank/agent/apis/crd/v1beta1/clientset/fake"
	"towtank/agent/shell/controller"
)

// A replica that loses the race to create the Lease logs no error. Other failures of that request remain errors.
func TestLosingTheRaceForTheLeaseIsNoError(t *testing.T) {
	leases := coordinationv1.Resource("leases")
	for answer, isError := range map[error]bool{
		apierrors.NewAlreadyExists(leases, controller.LeaseName):                    false,
		apierrors.NewForbidden(leases, controller.LeaseName, errors.New("no rule")): true,
	} {
		synctest.Test(t, func(t *testing.T) {
			g := NewWithT(t)
			api := fake.NewSimpleClientset()
			api.PrependReactor("create", "leases", func(clienttesting.Action) (bool, runtime.Object, error) {
				return true, nil, answer
			})
			var loggedError, loggedRace atomic.Bool
			log := funcr.New(func(_, line string) {
				if strings.Contains(line, `"error"=`) {
					loggedError.Store(true)
				}
				if strings.Contains(line, "Another replica wrote the Lease first") {
					loggedRace.Store(true)
				}
			}, funcr.Options{})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second) // virtual time
			defer cancel()
			g.Expect(controller.Run(ctx, controller.Options{
				Kube: api, CRD: &crdfake.Clientset{Fake: &api.Fake}, Log: log, Recorder: record.NewFakeRecorder(10),
				Elect: true, Identity: "two", Namespace: "kube-system",
			})).To(Succeed())
			g.Expect(loggedError.Load()).To(Equal(isError))
			g.Expect(loggedRace.Load()).To(Equal(!isError))
		})
	}
}
