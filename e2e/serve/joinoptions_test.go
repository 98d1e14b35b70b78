//go:build linux

package serve

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"towtank/tank"
)

const claimAndBalancer = `
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}},
  spec: {containers: [{name: web, image: web, ports: [{containerPort: 8080}]}],
    volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
  spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}`

// fatalT turns Fatalf into a panic with the message.
type fatalT struct{ *testing.T }

func (fatalT) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// One API server serves all subtests, because starting it takes most of the time.
func TestOptionsOfJoin(t *testing.T) {
	host := startAPIServer(t)
	config, err := clientcmd.BuildConfigFromFlags("", host.kubeconfig)
	host.Expect(err).NotTo(HaveOccurred())

	t.Run("volumes and load balancers", func(t *testing.T) {
		host.WithT = NewWithT(t)
		testVolumesAndLoadBalancers(t, host, config)
	})
	t.Run("real nodes", func(t *testing.T) {
		host.WithT = NewWithT(t)
		testBesideRealNodes(t, host, config)
	})
}

func testVolumesAndLoadBalancers(t *testing.T, host *server, config *rest.Config) {
	k := tank.Join(t, config, tank.Volumes(), tank.LoadBalancers())
	k.Apply(claimAndBalancer).Do("pod default/client node=n2")
	host.eventually("kubectl get pvc data -o jsonpath={.status.phase}").Should(Equal("Bound"))
	const getAddress = "kubectl get service web -o jsonpath={.status.loadBalancer.ingress[0].ip}"
	host.eventually(getAddress).ShouldNot(BeEmpty())
	host.eventually("kubectl get pod web -o jsonpath={.status.phase}").Should(Equal("Running"))
	k.Settle()
	host.Eventually(k.Connection("default/client", host.run(getAddress)+":80"), shortTimeout).Should(tank.BeAnswered())
}

func testBesideRealNodes(t *testing.T, host *server, config *rest.Config) {
	host.apply(t, "{apiVersion: v1, kind: Node, metadata: {name: real}}")
	join := func(options ...tank.Option) func() {
		return func() { tank.Join(fatalT{t}, config, options...) }
	}
	host.Expect(join()).To(PanicWith(ContainSubstring("such as real")))
	for _, option := range []tank.Option{tank.Volumes(), tank.LoadBalancers()} {
		host.Expect(join(tank.BesideRealNodes(), option)).To(PanicWith(ContainSubstring("must not get simulated")))
	}

	t.Cleanup(func() { host.Expect(host.run("kubectl get nodes -o name")).To(Equal("node/real\n")) })
	k := tank.Join(t, config, tank.BesideRealNodes())
	k.Do("pod default/a node=n1").Do("pod default/b node=n2").Settle()
	host.Expect(k.Connection("default/a", "default/b:8080")).To(tank.BeAnswered())
}
