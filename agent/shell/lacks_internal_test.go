package shell

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"
)

// Two kinds fail for the same reason, and are repaired one after the other. The warning ends with the second, whether
// the reflector gets its list by a list request or by a watch.
func TestAWarningAboutKindsEndsWithTheLastKind(t *testing.T) {
	for reason, failure := range map[string]error{
		"RightsMissing":    apierrors.NewForbidden(schema.GroupResource{}, "", errors.New("no rule")),
		"KindNotInstalled": apierrors.NewNotFound(schema.GroupResource{}, ""),
	} {
		for _, isStreamed := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				g := NewWithT(t)
				recorder := record.NewFakeRecorder(10)
				c := NewCluster(nil, nil, nil, recorder, nil, klog.Background())
				c.Lacks = NewLacks(recorder, "n1")
				list := func(kind string, answer error) {
					api := apiKind{
						list: func(context.Context, *Cluster, metav1.ListOptions) (runtime.Object, error) {
							return &corev1.List{}, answer
						},
						watch: func(context.Context, *Cluster, metav1.ListOptions) (watch.Interface, error) {
							return watch.NewFake(), answer
						},
					}
					source := c.listerWatcher(kind, api, func(string, *metav1.ListOptions) {})
					requests := cache.ToListerWatcherWithContext(source)
					if isStreamed {
						options := metav1.ListOptions{SendInitialEvents: new(true)}
						if _, err := requests.WatchWithContext(t.Context(), options); err == nil {
							return
						}
					}
					_, err := requests.ListWithContext(t.Context(), metav1.ListOptions{})
					g.Expect(errors.Is(err, answer)).To(BeTrue())
				}
				events := func() (reasons []string) {
					for len(recorder.Events) > 0 {
						reasons = append(reasons, strings.Fields(<-recorder.Events)[1])
					}
					return reasons
				}
				list("Egress", failure)
				time.Sleep(firstEventDelay) // virtual time
				list("IPPool", failure)
				g.Expect(events()).To(ConsistOf(reason))
				list("Egress", nil)
				list("Node", nil)
				g.Expect(events()).To(BeEmpty())
				list("IPPool", nil)
				g.Expect(events()).To(ConsistOf(reason + "Resolved"))
			})
		}
	}
}
