package tank_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	apiruntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/tank"
)

func TestScaleAndEgresses(t *testing.T) {
	g := NewWithT(t)
	ctx := t.Context()
	k := tank.Start(t).Apply(deployment(1)).Settle()
	deployments := k.Client().AppsV1().Deployments("default")
	scale, err := deployments.GetScale(ctx, "web", metav1.GetOptions{})
	g.Expect(err).NotTo(HaveOccurred())
	scale.Spec.Replicas += 2
	g.Expect(deployments.UpdateScale(ctx, "web", scale, metav1.UpdateOptions{})).
		To(HaveField("Spec.Replicas", BeEquivalentTo(3)))
	_, err = deployments.UpdateScale(ctx, "web", scale, metav1.UpdateOptions{})
	g.Expect(err).To(Satisfy(apierrors.IsConflict))

	g.Expect(k.CRDClient().Egresses().Create(ctx, &v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: "out"},
		Spec: v1beta1.EgressSpec{EgressIP: "172.18.0.12",
			AppliedTo: v1beta1.AppliedTo{PodSelector: &metav1.LabelSelector{MatchLabels: web}}},
	}, metav1.CreateOptions{})).Error().NotTo(HaveOccurred())
	g.Expect(k.Do("external ext").Settle().Connection("default/web-2", "ext")).To(tank.ArriveFrom("node/n2"))
	g.Expect(replay(t, k.Scenario())).To(BeEmpty())

	pods := k.Client().CoreV1().Pods("default")
	g.Expect(pods.GetLogs("web-0", &corev1.PodLogOptions{}).DoRaw(ctx)).Error().To(HaveOccurred())
	g.Expect(pods.ProxyGet("http", "web-0", "80", "/", nil).DoRaw(ctx)).Error().To(HaveOccurred())
	g.Expect(k.Client().CoreV1().RESTClient().Get().Do(ctx).Error()).To(HaveOccurred())
	g.Expect(pods.Delete(ctx, "web-0", metav1.DeleteOptions{DryRun: []string{"All"}})).NotTo(Succeed())
}

// The test assembles the informer by hand, because the generated informers take over a minute to compile.
func TestInformerSyncs(t *testing.T) {
	g := NewWithT(t)
	client := tank.Start(t).Apply(deployment(2)).Settle().Client()
	pods := client.CoreV1().Pods("default")
	informer := cache.NewSharedInformer(cache.ToListWatcherWithWatchListSemantics(&cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (apiruntime.Object, error) {
			return pods.List(ctx, o)
		},
		WatchFuncWithContext: pods.Watch,
	}, client), &corev1.Pod{}, 0)
	var running sync.WaitGroup
	running.Go(func() { informer.RunWithContext(t.Context()) })
	t.Cleanup(running.Wait)
	g.Eventually(informer.HasSynced, "30s").Should(BeTrue())
	g.Expect(informer.GetStore().ListKeys()).To(ConsistOf("default/web-0", "default/web-1"))
}

func TestManifestsByPath(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	file := filepath.Join(dir, "closed.yaml")
	g.Expect(os.WriteFile(file, []byte(closed), 0o600)).To(Succeed())
	k := tank.Start(t).Do("pod default/a node=n1", "pod default/b node=n2 app=web")
	c := k.Connection("default/a", "default/b")
	k.Apply(dir).Settle()
	g.Expect(c).To(tank.BeDropped())
	k.Do("delete " + file).Settle()
	g.Expect(c).To(tank.BeAnswered())
	g.Expect(replay(t, k.Scenario())).To(BeEmpty())
}

// callerTrackingT attributes each message to a file as package testing does: the first caller that is not a helper.
type callerTrackingT struct {
	failingT
	helpers map[string]bool
	files   []string
}

func (l *callerTrackingT) Helper() {
	pc, _, _, _ := runtime.Caller(1)
	l.helpers[runtime.FuncForPC(pc).Name()] = true
}

func (l *callerTrackingT) Logf(format string, args ...any) {
	l.output += fmt.Sprintf(format, args...)
	for up := 1; ; up++ {
		if pc, file, _, _ := runtime.Caller(up); !l.helpers[runtime.FuncForPC(pc).Name()] {
			l.files = append(l.files, filepath.Base(file))
			return
		}
	}
}

func (l *callerTrackingT) Fatalf(format string, args ...any) {
	l.Helper()
	l.Logf(format, args...)
	panic(l)
}

func TestFailuresAreAtTheCallersLine(t *testing.T) {
	for _, do := range []func(*tank.Tank){
		func(k *tank.Tank) { k.Apply("missing.yaml") },
		func(k *tank.Tank) { k.Do("apply missing.yaml") },
		func(k *tank.Tank) { k.Delete(closed) },
		func(k *tank.Tank) { k.Read("get nothing") },
	} {
		l, g := &callerTrackingT{failingT: failingT{T: t}, helpers: map[string]bool{}}, NewWithT(t)
		g.Expect(func() { do(tank.Start(l)) }).To(PanicWith(l))
		l.cleanup()
		g.Expect(l.files).To(HaveExactElements("client_test.go", "client_test.go"))
	}
}

// errorOf drops the empty object that client-go returns with an error.
func errorOf(_ any, err error) error { return err }

func TestClientIgnoresNoOption(t *testing.T) {
	g := NewWithT(t)
	ctx := t.Context()
	k := tank.Start(t).Apply(deployment(2)).Settle()
	pods := k.Client().CoreV1().Pods("default")
	deployments := k.Client().AppsV1().Deployments("default")
	g.Expect(pods.List(ctx, metav1.ListOptions{FieldSelector: "status.phase=Running"})).
		To(HaveField("Items", HaveLen(2)))
	unknown := metav1.ListOptions{FieldSelector: "spec.restartPolicy=Always"}
	g.Expect(errorOf(pods.List(ctx, unknown))).To(Satisfy(apierrors.IsBadRequest))
	g.Expect(pods.Watch(ctx, unknown)).Error().To(Satisfy(apierrors.IsBadRequest))

	g.Expect(pods.Delete(ctx, "web-0", *metav1.NewPreconditionDeleteOptions("other"))).To(Satisfy(apierrors.IsConflict))
	orphan := metav1.DeletePropagationOrphan
	g.Expect(deployments.Delete(ctx, "web", metav1.DeleteOptions{PropagationPolicy: &orphan})).NotTo(Succeed())

	k.Apply(`{apiVersion: v1, kind: Pod, metadata: {name: slow},
		spec: {containers: [{name: c, image: c, lifecycle: {preStop: {sleep: {seconds: 5}}}}]}}`).Settle()
	g.Expect(pods.Delete(ctx, "slow", *metav1.NewDeleteOptions(1))).NotTo(Succeed())
	g.Expect(pods.Delete(ctx, "slow", *metav1.NewDeleteOptions(0))).To(Succeed())
	g.Expect(errorOf(pods.Get(ctx, "slow", metav1.GetOptions{}))).To(Satisfy(apierrors.IsNotFound))
	g.Expect(replay(t, k.Settle().Scenario())).To(BeEmpty())

	k.Apply(`{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web},
		spec: {maxReplicas: 3, scaleTargetRef: {kind: Deployment, name: web}}}`)
	older := k.Client().AutoscalingV1().HorizontalPodAutoscalers("default")
	g.Expect(errorOf(older.Get(ctx, "web", metav1.GetOptions{}))).To(HaveOccurred())
	g.Expect(errorOf(k.Client().AppsV1beta2().Deployments("default").Get(ctx, "web", metav1.GetOptions{}))).
		To(Satisfy(apierrors.IsNotFound))
	g.Expect(errorOf(k.Client().Discovery().WithLegacy().OpenAPIV3().Paths())).To(HaveOccurred())
}
