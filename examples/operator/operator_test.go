package operator

import (
	"context"
	"testing"
	"time"

	"github.com/go-logr/logr"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"towtank/tank"
)

// TestCache checks that the operator's Service reaches its Pod, and that its NetworkPolicy allows only the client.
// envtest finds etcd and kube-apiserver through KUBEBUILDER_ASSETS.
func TestCache(t *testing.T) {
	g := NewWithT(t)
	g.SetDefaultEventuallyTimeout(2 * time.Minute)
	log.SetLogger(logr.Discard())
	env := &envtest.Environment{CRDDirectoryPaths: []string{"crd.yaml"}, ControlPlaneStartTimeout: 3 * time.Minute}
	config, err := env.Start()
	g.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { g.Expect(env.Stop()).To(Succeed()) })

	k := tank.Join(t, config, tank.AutoSettle())

	m, err := manager.New(config, manager.Options{Metrics: server.Options{BindAddress: "0"}})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(Add(m)).To(Succeed())
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- m.Start(ctx) }()
	defer func() { stop(); g.Expect(<-ended).To(Succeed()) }()

	c := m.GetClient()
	for _, app := range []string{"shop", "blog"} {
		g.Expect(c.Create(ctx, &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: app, Labels: map[string]string{"app": app}},
			Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "main", Image: app}}},
		})).To(Succeed())
	}
	cache := NewCache("default", "sessions", "shop")
	g.Expect(c.Create(ctx, cache)).To(Succeed())
	shop, blog := k.Connection("default/shop", "svc/default/sessions"),
		k.Connection("default/blog", "svc/default/sessions")
	g.Eventually(shop).Should(tank.BeAnsweredBy("default/sessions-0:11211"))
	g.Eventually(blog).Should(tank.BeDenied())

	g.Expect(c.Patch(ctx, NewCache("default", "sessions", "blog"), client.Merge)).To(Succeed())
	g.Eventually(blog).Should(tank.BeAnswered())
	g.Expect(shop).To(tank.BeDenied())
}
