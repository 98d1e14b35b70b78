package tables_test

import (
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/tables"
)

// These operations were methods up to 0.4, and are fields now. make compat cannot compare the two.
func TestReleasedCalls(t *testing.T) {
	g := NewWithT(t)
	all := &tables.Tables{Cfg: &config.Config{NodeName: "n1"}}
	for _, name := range []string{"b", "a"} {
		service := &corev1.Service{}
		service.Namespace = "default"
		service.Name = name
		all.Apply(boundary.ObjectEvent{Kind: boundary.KindService, Key: "default/" + name, Object: service})
	}
	services := all.View().Services
	want := []string{"default/a", "default/b"}
	g.Expect(services.Keys(strings.Compare)).To(Equal(want))
	g.Expect(services.Len()).To(Equal(2))
	g.Expect(services.All()).To(HaveLen(2))
	g.Expect(services.Has("default/a")).To(BeTrue())
	g.Expect(services.Holds("default/c")).To(BeFalse())
	found, ok := services.Lookup("default/a")
	g.Expect(ok).To(BeTrue())
	g.Expect(services.Get("default/a")).To(BeIdenticalTo(found))
	g.Expect(services.Peek("default/a")).To(BeIdenticalTo(found))

	var keys, followed []string
	services.OnKey(func(key string) { keys = append(keys, key) })
	services.Follow(func(key string, _, _ *corev1.Service, _, _ bool) { followed = append(followed, key) })
	g.Expect(keys).To(ConsistOf(want))
	g.Expect(followed).To(ConsistOf(want))
}
