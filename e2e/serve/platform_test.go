//go:build linux

package serve

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/clientcmd"

	"towtank/deploy"
	"towtank/tank"
)

// countWebhookDials listens on the ClusterIP of the chart's webhook, which is a loopback address, and counts the
// connections to it.
func (s *server) countWebhookDials(t *testing.T) (port int, connections *atomic.Int32) {
	s.apply(t, "{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: loopback}, "+
		"spec: {cidrs: [127.96.0.0/24]}}")
	l, err := net.Listen("tcp", "127.96.0.10:0")
	s.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { _ = l.Close() })
	connections = &atomic.Int32{}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			connections.Add(1)
			_ = c.Close()
		}
	}()
	return l.Addr().(*net.TCPAddr).Port, connections
}

func (s *server) fails(line string) string {
	out, err := s.try(line)
	s.ExpectWithOffset(1, err).To(HaveOccurred(), "%s: %s", line, out)
	return out
}

// One cluster serves all subtests, because starting it takes most of the time.
func TestPlatform(t *testing.T) {
	s := start(t)
	port, connections := s.countWebhookDials(t)
	helm := fmt.Sprint("helm upgrade --install platform testdata/platform --wait --timeout=2m --set hookPort=", port)
	run := func(name string, f func(t *testing.T)) {
		t.Run(name, func(t *testing.T) { s.WithT = NewWithT(t); f(t) })
	}

	run("chart", func(t *testing.T) {
		s.run(helm)
		s.Expect(s.run("kubectl get pvc data -o jsonpath={.status.phase}")).To(Equal("Bound"))
		address := s.run("kubectl get service web -o jsonpath={.status.loadBalancer.ingress[0].ip}")
		s.eventually("kubectl exec deployment/web -- curl " + address).Should(HavePrefix("web-"))
		s.apply(t, "{apiVersion: example.com/v2, kind: Widget, metadata: {name: converted}}")
		s.Eventually(s.try, shortTimeout).WithArguments("kubectl api-resources").Should(ContainSubstring("widgets"))
		s.run("helm test platform --timeout=2m")

		s.run(helm + ",testPort=81")
		s.Expect(s.fails("helm test platform --timeout=2m")).To(ContainSubstring("pod test failed"))
		s.Expect(s.run("kubectl logs test")).To(ContainSubstring("wget: "))
	})

	run("no dial", func(t *testing.T) {
		s.eventually("kubectl get validatingwebhookconfiguration platform -o yaml").
			Should(ContainSubstring("passed-over"))
		// The API server modifies the webhook configuration before storing it, so the webhook is never active
		// unmodified.
		file := t.TempDir() + "/alias.yaml"
		s.Expect(os.WriteFile(file, fmt.Appendf(nil, externalNameWebhook, port), 0o600)).To(Succeed())
		s.Expect(s.run("kubectl create --dry-run=server -o yaml -f " + file)).To(ContainSubstring("passed-over"))
		s.run("kubectl create -f " + file)
		s.eventually("kubectl create secret generic refused --dry-run=server").
			Should(ContainSubstring("this address is simulated"))
		s.run("kubectl delete service alias")
		s.eventually("kubectl create secret generic admitted --dry-run=server").Should(ContainSubstring("created"))
		s.run("kubectl delete validatingwebhookconfiguration alias")
		s.Expect(connections.Load()).To(BeZero())
	})

	run("kubectl", func(*testing.T) {
		const once = "kubectl run -i --rm --restart=Never --image=busybox "
		s.Expect(s.run(once + "a -- nslookup web")).To(ContainSubstring("Name:\tweb.default.svc.cluster.local"))
		s.Expect(s.run(once + "b -- curl -k https://kubernetes.default")).To(ContainSubstring("api\n"))
		s.Expect(s.fails(once + "c -- curl web:81")).To(ContainSubstring("Connection refused"))
		s.Expect(s.run("kubectl run -i --rm --image=busybox d -- wget -qO- web")).To(ContainSubstring("web-"))
		s.Expect(s.run("kubectl get node n1 -o jsonpath={.status.nodeInfo.kubeletVersion}")).To(HavePrefix("v1."))
		s.run("kubectl create deployment nginx --image=nginx")
		s.run("kubectl expose deployment nginx --port 80 --cluster-ip 10.96.0.80") // outside the loopback ServiceCIDR
		s.eventually("kubectl exec deployment/web -- curl nginx").Should(HavePrefix("nginx-"))
	})

	run("lives", s.checkPodLifecycles)

	run("faults", func(*testing.T) {
		fault := towtank(t) + " fault --url " + s.url + " "
		const ready = `kubectl get node n2 -o jsonpath={.status.conditions[?(@.type=="Ready")].status}`
		for _, steps := range [][2]string{{"node-down n2", "node-up n2"}, {"partition n2 | *", "heal"}} {
			s.run(fault + steps[0])
			s.eventually(ready).WithTimeout(shortTimeout).Should(Equal("Unknown"))
			s.run(fault + steps[1])
			s.eventually(ready).WithTimeout(shortTimeout).Should(Equal("True"))
		}
		s.Expect(s.fails(fault + "node-down n9")).To(ContainSubstring("n9"))
	})

	run("uninstall", func(*testing.T) {
		s.Expect(s.run("kubectl get apiservice v1.metrics.example.com -o jsonpath={.metadata.finalizers}")).
			To(ContainSubstring("passed-over"))
		s.run("helm uninstall platform --wait --timeout=2m")
		s.Expect(s.run("kubectl get apiservice,crd -o name")).NotTo(ContainSubstring("metrics.example.com"))
		s.Eventually(s.try, shortTimeout).WithArguments("kubectl get pv,crd -o name").
			ShouldNot(Or(ContainSubstring("pvc-"), ContainSubstring("placeholder")))
		s.Expect(connections.Load()).To(BeZero())
	})
}

// externalNameWebhook defines a webhook that the tank does not bypass, because its Service is of type ExternalName. The
// external name is a ClusterIP.
const externalNameWebhook = `apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: 127.96.0.10}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: alias}
webhooks:
- name: alias.example.com
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: default, name: alias, port: %d}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]
`

const nodeDeletionWebhook = `apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- name: guard.example.com
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: default, name: absent}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [nodes]}]
`

// The same steps work under Start and under Join, without Eventually.
func TestStepsCarryOver(t *testing.T) {
	host := startAPIServer(t)
	config, err := clientcmd.BuildConfigFromFlags("", host.kubeconfig)
	host.Expect(err).NotTo(HaveOccurred())
	manifests, err := exec.Command("helm", "template", "../../examples/chart/shop").Output()
	host.Expect(err).NotTo(HaveOccurred())
	file := t.TempDir() + "/shop.yaml"
	host.Expect(os.WriteFile(file, manifests, 0o600)).To(Succeed())

	// This webhook would reject the deletion of the Nodes if it were restored too early.
	host.apply(t, nodeDeletionWebhook)
	t.Cleanup(func() {
		host.Expect(host.run("kubectl get nodes,mutatingadmissionpolicies -o name")).To(BeEmpty())
		host.Expect(host.run("kubectl get validatingwebhookconfiguration guard -o yaml")).
			NotTo(ContainSubstring("passed-over"))
	})
	joined := tank.Join(t, config)
	host.eventually("kubectl get validatingwebhookconfiguration guard -o yaml").Should(ContainSubstring("passed-over"))
	for _, k := range []*tank.Tank{tank.Start(t), joined} {
		k.Apply(file).Do("pod default/other node=n2").Settle()
		host.Expect(k.Connection("default/web-0", "svc/default/db")).To(tank.BeAnswered())
		host.Expect(k.Connection("default/other", "svc/default/db")).To(tank.BeDropped())
		k.Delete("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db}}").Settle()
		host.Expect(k.Connection("default/other", "svc/default/db")).To(tank.BeAnswered())
		before, err := k.Client().CoreV1().Pods("default").Get(t.Context(), "db-0", metav1.GetOptions{})
		host.Expect(err).NotTo(HaveOccurred())
		k.Apply(deploy.CRDs).Restart("deployment", "default/db").Settle()
		host.Expect(k.Client().CoreV1().Pods("default").List(t.Context(), metav1.ListOptions{LabelSelector: "app=db"})).
			To(HaveField("Items", ConsistOf(HaveField("UID", Not(Equal(before.UID))))))
		host.Expect(k.CRDClient().Egresses().List(t.Context(), metav1.ListOptions{})).To(HaveField("Items", BeEmpty()))
	}
	// This API server reaches kubelets by their Hostname, so the Nodes keep their addresses.
	host.Expect(joined.Client().CoreV1().Nodes().Get(t.Context(), "n1", metav1.GetOptions{})).To(HaveField(
		"Status.Addresses", ContainElement(corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: "172.18.0.11"})))
	joined.Do("node-down n2")
	host.eventually("kubectl get node n2").WithTimeout(shortTimeout).Should(ContainSubstring("NotReady"))
}

// shortTimeout is less than the 40 s after which a controller manager or a scenario declares a node dead.
const shortTimeout = 20 * time.Second

const lifecycleManifests = `apiVersion: batch/v1
kind: Job
metadata: {name: good}
spec:
  template:
    metadata: {annotations: {towtank/run-for: 1s}}
    spec: {restartPolicy: Never, containers: [{name: c, image: c}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: bad}
spec:
  backoffLimit: 0
  template:
    metadata: {annotations: {towtank/run-for: 1s, towtank/exit-code: "3"}}
    spec: {restartPolicy: Never, containers: [{name: c, image: c}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: slow}
spec:
  selector: {matchLabels: {app: slow}}
  template:
    metadata: {labels: {app: slow}}
    spec: {containers: [{name: c, image: c, lifecycle: {preStop: {sleep: {seconds: 5}}}}]}
`

// checkPodLifecycles checks that Jobs complete or fail, and that a deleted Pod is Terminating before it disappears.
func (s *server) checkPodLifecycles(t *testing.T) {
	s.apply(t, lifecycleManifests)
	s.run("kubectl wait --timeout=1m --for=condition=Complete job/good")
	s.run("kubectl wait --timeout=1m --for=condition=Failed job/bad")
	s.Expect(s.run("kubectl get pods -o jsonpath={..state.terminated.exitCode}")).To(ContainSubstring("3"))
	s.run("kubectl rollout status deployment/slow --timeout=1m")
	s.run("kubectl scale deployment/slow --replicas=0")
	s.eventually("kubectl get pods -l app=slow").WithTimeout(shortTimeout).Should(ContainSubstring("Terminating"))
	s.eventually("kubectl get pods -l app=slow").WithTimeout(shortTimeout).Should(ContainSubstring("No resources"))
}

func TestPodLifecyclesWithBuiltInControllers(t *testing.T) {
	start(t, "--no-controller-manager").checkPodLifecycles(t)
}
