package services

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

// ingress describes a workload behind a LoadBalancer Service, both called ingress.
type ingress struct {
	// kind is Deployment or DaemonSet. replicas applies only to a Deployment.
	kind     string
	replicas int
	// preStop and minReady are in seconds.
	preStop, minReady int
	// policy is the externalTrafficPolicy, and annotations are the Service's, as YAML.
	policy, annotations string
}

const ingressManifests = `
apiVersion: apps/v1
kind: %s
metadata: {name: ingress}
spec:
  %s
  minReadySeconds: %d
  selector: {matchLabels: {app: ingress}}
  template:
    metadata: {labels: {app: ingress}}
    spec:
      terminationGracePeriodSeconds: 300
      containers: [{name: main, image: main, lifecycle: {preStop: {sleep: {seconds: %d}}}}]
---
apiVersion: v1
kind: Service
metadata: {name: ingress, annotations: {%s}}
spec: {type: LoadBalancer, externalTrafficPolicy: %s, selector: {app: ingress}, ports: [{port: 80, targetPort: 8080}]}
`

// start starts three nodes with the workload, and a stream to it through the given balancer.
func (i ingress) start(balancer, every string) (*tank.Tank, tank.Stream) {
	GinkgoHelper()
	replicas := ""
	if i.kind == "Deployment" {
		replicas = fmt.Sprint("replicas: ", i.replicas)
	}
	k := harness.Start(tank.Nodes("n1", "n2", "n3"), tank.With(proxyAll)).AddExternal("ext")
	k.Apply(fmt.Sprintf(ingressManifests, i.kind, replicas, i.minReady, i.preStop, i.annotations, i.policy))
	return k, k.Connection("ext", "lb/default/ingress").Stream("every="+every, "balancer="+balancer)
}

// expectLoss asserts that the stream loses connections, and that the report has each of the texts.
func expectLoss(stream tank.Stream, texts ...string) {
	GinkgoHelper()
	matcher := tank.LoseNothing()
	Expect(stream).NotTo(matcher)
	for _, text := range texts {
		Expect(matcher.FailureMessage(stream)).To(ContainSubstring(text))
	}
}

// These specs also run on real nodes, so their balancers react within seconds.
var _ = harness.Describe("Behind a load balancer, a Service", func() {
	// quick removes a node after 2 to 2.5 s, and accepts one within 0.5 s.
	const quick = "custom,interval=500ms,unhealthy=5,healthy=1"
	// hasty removes a node at the first failure, and accepts one after 1.5 to 2 s.
	const hasty = "custom,interval=500ms,unhealthy=1,healthy=4"
	withPreStop := func(seconds int) ingress {
		return ingress{kind: "Deployment", replicas: 1, preStop: seconds, policy: "Local"}
	}

	It("loses connections in a rollout whose Pods stop before the balancer has noticed", func() {
		k, stream := withPreStop(1).start(quick, "100ms")
		k.Restart("deployment", "default/ingress").Settle().Advance(2 * time.Second)
		expectLoss(stream, "but custom sends to n1 for up to 2.5s", "spec.containers[0].lifecycle.preStop")
	})

	It("loses nothing in a rollout whose Pods outlast the health check", harness.Core, func() {
		k, stream := withPreStop(4).start(quick, "100ms")
		k.Restart("deployment", "default/ingress")
		Expect(stream).To(tank.LoseNothing())
	})

	It("loses nothing when a node is drained, excluded and powered off", func() {
		workload := withPreStop(4)
		workload.replicas = 2
		k, stream := workload.start(quick, "100ms")
		k.DrainNode("n1").Settle()
		k.LabelNode("n1", tank.Labels{"node.kubernetes.io/exclude-from-external-load-balancers": ""}).PowerOff("n1")
		Expect(stream).To(tank.LoseNothing())
	})

	restartAgents := func(pause time.Duration) tank.Stream {
		GinkgoHelper()
		k, stream := ingress{kind: "Deployment", replicas: 2, preStop: 1, policy: "Local"}.start(hasty, "100ms")
		k.StopAgent("n1").Advance(500 * time.Millisecond).StartAgent("n1")
		if pause > 0 {
			k.Settle().Advance(pause)
		}
		k.StopAgent("n2").Advance(500 * time.Millisecond).StartAgent("n2").Settle().Advance(500 * time.Millisecond)
		return stream
	}

	It("loses connections if an agent is replaced before the balancer has accepted the last one", func() {
		expectLoss(restartAgents(0), "health port of n1 was closed")
	})

	It("loses nothing if the agents are replaced with a pause", func() {
		Expect(restartAgents(3 * time.Second)).To(tank.LoseNothing())
	})
})
