package tank_test

import (
	"fmt"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec"
	"towtank/tank"
)

var web = map[string]string{"app": "web"}

func deployment(replicas int32) *appsv1.Deployment {
	return &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Name: "web"}, Spec: appsv1.DeploymentSpec{
		Replicas: &replicas, Selector: &metav1.LabelSelector{MatchLabels: web},
		Template: corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: web},
			Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "c", Image: "c"}}}},
	}}
}

func service() *corev1.Service {
	return &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: "web"}, Spec: corev1.ServiceSpec{
		Selector: web, Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(8080)}}}}
}

const closed = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: web}}}
`

// replay runs the scenario in text, and returns the report of its failures.
func replay(t *testing.T, text string) string {
	f, err := lang.Parse("test.scenario", []byte(text))
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return spec.Check(f, runner.Options{Seed: 1}, 1)
}

// A client's writes reach the nodes and the watches, and are recorded in the scenario.
func TestClient(t *testing.T) {
	g := NewWithT(t)
	ctx := t.Context()
	k := tank.Start(t).Do("pod default/client node=n1")
	deployments := k.Client().AppsV1().Deployments("default")
	services := k.Client().CoreV1().Services("default")
	pods, err := k.Client().CoreV1().Pods("default").Watch(ctx, metav1.ListOptions{LabelSelector: "app=web"})
	g.Expect(err).NotTo(HaveOccurred())
	defer pods.Stop()

	d, err := deployments.Create(ctx, deployment(1), metav1.CreateOptions{})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(pods.ResultChan()).To(Receive(HaveField("Object.Name", "web-0")))
	g.Expect(services.Create(ctx, service(), metav1.CreateOptions{})).To(HaveField("Spec.ClusterIP", "10.96.0.2"))
	_, err = services.Create(ctx, service(), metav1.CreateOptions{})
	g.Expect(err).To(Satisfy(apierrors.IsAlreadyExists))
	toWeb := k.Settle().Connection("default/client", "svc/default/web")
	g.Expect(toWeb).To(tank.BeAnsweredBy("default/web-0:8080"))

	d.Spec.Replicas = new(int32(0))
	_, err = deployments.Update(ctx, d, metav1.UpdateOptions{})
	g.Expect(err).To(Satisfy(apierrors.IsConflict))
	_, err = deployments.Patch(ctx, "web", types.MergePatchType, []byte("{\n\"spec\": {\"replicas\": 0}}"),
		metav1.PatchOptions{})
	g.Expect(err).NotTo(HaveOccurred())
	k.Settle()
	g.Expect(toWeb).To(tank.BeRejected())
	g.Expect(toWeb).NotTo(tank.BeAnswered())
	g.Expect(services.Delete(ctx, "web", metav1.DeleteOptions{})).To(Succeed())
	g.Expect(k.Settle().Connection("default/client", "10.96.0.2:80")).To(tank.BeDropped())
	g.Expect(replay(t, k.Scenario())).To(BeEmpty())
}

// A failed matcher reports the reason and the packet's path, and the recorded scenario fails at the same step.
func TestFailure(t *testing.T) {
	g := NewWithT(t)
	k := tank.Start(t).Apply(deployment(1), service()).Do("pod default/client node=n2").Settle()
	toWeb := k.Connection("default/client", "svc/default/web")
	m := tank.BeAnswered()
	g.Expect(m.Match(toWeb)).To(BeTrue())
	g.Expect(m.NegatedFailureMessage(toWeb)).To(And(ContainSubstring("want  not ok"), ContainSubstring("ServiceLB")))

	k.Apply(closed).Settle()
	g.Expect(m.Match(toWeb)).To(BeFalse())
	message := m.FailureMessage(toWeb)
	g.Expect(message).To(And(ContainSubstring("default/closed"), ContainSubstring("IngressNetworkPolicy")))
	line, _, _ := strings.Cut(message, "\n")
	g.Expect(replay(t, k.Scenario())).To(ContainSubstring("\n" + line + "\n"))

	// Neither of these errors may count as an unanswered connection.
	for _, to := range []string{"svc/default/none", "no such thing"} {
		_, err := tank.BeAnswered().Match(k.Connection("default/client", to))
		g.Expect(err).To(HaveOccurred(), to)
	}
}

func TestNothingSentIsNoDrop(t *testing.T) {
	g := NewWithT(t)
	k := tank.Start(t).Do("pod default/old node=n1").Settle().Do("pod default/new node=n2")
	for _, c := range []tank.Connection{k.Connection("default/old", "default/new"),
		k.Connection("default/new", "default/old")} {
		g.Expect(tank.BeDropped().Match(c)).Error().To(MatchError(ContainSubstring("no packet was sent")))
		g.Expect(tank.BeAnswered().Match(c)).Error().To(HaveOccurred())
	}
	g.Expect(k.Client().Discovery().ServerVersion()).To(HaveField("GitVersion", HavePrefix("v")))
}

// failingT is a fake test that records an expected failure.
type failingT struct {
	*testing.T
	cleanup func()
	output  string
}

func (e *failingT) Cleanup(f func())                  { e.cleanup = f }
func (e *failingT) Failed() bool                      { return e.output != "" }
func (e *failingT) Logf(format string, args ...any)   { e.output += fmt.Sprintf(format, args...) }
func (e *failingT) Fatalf(format string, args ...any) { e.Logf(format, args...); panic(e) }

func TestMistakesEndTheTest(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // for the saved scenario
	bad := service()
	bad.Spec.Ports[0].Port = 70000
	for want, do := range map[string]func(*tank.Tank){
		"spec.ports[0].port": func(k *tank.Tank) { k.Apply(bad) },
		"found v1.Service":   func(k *tank.Tank) { k.Apply(*service()) },
		"agent":              func(k *tank.Tank) { k.Do("agnet n1 kill") },
		"egress/none has no": func(k *tank.Tank) { k.Address("egress/none") },
		"every=":             func(k *tank.Tank) { k.Connection("node/n1", "node/n2:80").Stream("100ms") },
		"is written svc/default/web": func(k *tank.Tank) {
			k.Apply(service()).Settle().Connection("node/n1", "default/web:80").Try()
		},
		"DNS name is written svc/default/web": func(k *tank.Tank) {
			k.Apply(service()).Settle().Connection("node/n1", "web.default.svc.cluster.local:80").Try()
		},
		"n7": func(k *tank.Tank) { k.Do("agent n7 kill") },
	} {
		e, g := &failingT{T: t}, NewWithT(t)
		g.Expect(func() { do(tank.Start(e)) }).To(PanicWith(e))
		e.cleanup()
		g.Expect(e.output).To(And(ContainSubstring(want), ContainSubstring("nodes n1 n2")))
	}
}
