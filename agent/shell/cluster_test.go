package shell

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
)

// After a watch that could not be resumed, the reflector lists all objects again. The loop receives only the objects
// that have changed or were deleted meanwhile.
func TestRelistDeliversOnlyChanges(t *testing.T) {
	q := NewQueue()
	var received []string
	c := NewCluster(q, nil, nil, nil, func(ev any) {
		if e, ok := ev.(boundary.ObjectEvent); ok {
			received = append(received, fmt.Sprint(e.Key, " ", e.Object != nil, " ", e.Version))
		} else {
			received = append(received, fmt.Sprintf("%+v", ev))
		}
	}, klog.Background())
	service := func(name, uid, version string) any {
		return &corev1.Service{ObjectMeta: metav1.ObjectMeta{
			Namespace: "default", Name: name, UID: types.UID(uid), ResourceVersion: version,
		}}
	}
	go q.Run(t.Context())
	services := &eventStore{c: c, kind: boundary.KindService, ctx: t.Context()}
	for _, x := range []struct {
		list    []any
		version string
		want    []string
	}{
		{[]any{service("a", "1", "10"), service("b", "2", "11"), service("c", "3", "12")}, "",
			[]string{"default/a true 10", "default/b true 11", "default/c true 12", "{Kind:Service}"}},
		{[]any{service("a", "1", "10"), service("b", "2", "20")}, "",
			[]string{"default/b true 20", "default/c false 0"}},
		// The list's version lets the loop conclude that an object is gone, if it read that object with a Get and the
		// list lacks it.
		{[]any{service("a", "1", "10")}, "30", []string{"default/b false 0", "{Kind:Service Version:30}"}},
	} {
		received = nil
		if err := services.Replace(x.list, x.version); err != nil {
			t.Fatal(err)
		}
		q.Do(t.Context(), func() {})
		if !slices.Equal(received, x.want) {
			t.Errorf("heard %q, want %q", received, x.want)
		}
	}
}
