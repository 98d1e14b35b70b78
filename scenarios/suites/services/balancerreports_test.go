package services

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/tank"
	"towtank/tank/suite"
)

// Each pair of specs replays a public report with the provider's own timing, first as reported and then with its
// remedy.
var _ = Describe("A cloud's load balancer", func() {
	const check = "service.beta.kubernetes.io/aws-load-balancer-healthcheck-"
	BeforeEach(func() {
		if !suite.Simulated() {
			Skip("the providers' health checks take minutes")
		}
	})

	Context("on GCP, when one of two Pods is deleted (ingress-nginx#6281),", func() {
		deletePod := func(preStop int) tank.Stream {
			k, stream := ingress{kind: "Deployment", replicas: 2, preStop: preStop, policy: "Local"}.start("gcp", "1s")
			k.Do("delete pod default/ingress-0").Advance(30 * time.Second)
			return stream
		}
		It("keeps sending to its node", func() {
			expectLoss(deletePod(1), "Pod on n1 stopped after 1s, but gcp sends to n1 for up to 24s")
		})
		It("loses nothing with a longer preStop hook", func() { Expect(deletePod(25)).To(tank.LoseNothing()) })
	})

	Context("on AWS, when a DaemonSet leaves a node (kubernetes#73362),", func() {
		leave := func(annotations string) tank.Stream {
			workload := ingress{kind: "DaemonSet", preStop: 25, policy: "Local", annotations: annotations}
			k, stream := workload.start("aws-nlb", "1s")
			k.Patch("node", "n2", `{"spec":{"taints":[{"key":"maintenance","effect":"NoExecute"}]}}`)
			k.Advance(100 * time.Second)
			return stream
		}
		It("keeps sending to that node for 90 s", func() {
			stream := leave(check + `interval: "30", ` + check + `unhealthy-threshold: "3"`)
			expectLoss(stream, "Pod on n2 stopped after 25s, but aws-nlb sends to n2 for up to 1m30s")
		})
		It("loses nothing with faster checks", func() { Expect(leave("")).To(tank.LoseNothing()) })
	})

	Context("that needs 60 s to accept a node (helm/charts#22752)", func() {
		rollOut := func(minReady int) tank.Stream {
			workload := ingress{kind: "Deployment", replicas: 1, preStop: 25, minReady: minReady, policy: "Local"}
			k, stream := workload.start("aws-nlb,healthy=6", "1s")
			k.Restart("deployment", "default/ingress").Settle().Advance(time.Minute)
			return stream
		}
		It("removes the old node first", func() {
			expectLoss(rollOut(0), "needs up to 1m0s to accept n2", "spec.minReadySeconds")
		})
		It("loses nothing with minReadySeconds", func() { Expect(rollOut(90)).To(tank.LoseNothing()) })
	})

	Context("with the policy Cluster, when the autoscaler removes a node (cloud-provider-aws#622),", func() {
		scaleDown := func(annotations string) tank.Stream {
			workload := ingress{kind: "Deployment", replicas: 2, preStop: 5, policy: "Cluster", annotations: annotations}
			k, stream := workload.start("aws-nlb", "1s")
			k.Patch("node", "n3", `{"spec":{"taints":[{"key":"ToBeDeletedByClusterAutoscaler","effect":"NoSchedule"}]}}`)
			k.Advance(95 * time.Second).PowerOff("n3").Advance(105 * time.Second)
			return stream
		}
		It("sees a working node port until the node stops", func() {
			expectLoss(scaleDown(""), "n3 stopped answering, but aws-nlb sends to n3 for up to 1m40s")
		})
		It("loses nothing if it checks kube-proxy's health port", func() {
			Expect(scaleDown(check + `port: "10256", ` + check + "protocol: HTTP")).To(tank.LoseNothing())
		})
	})

	// This report has no remedy.
	DescribeTable("removes nodes that still forward, when all agents are down (cilium#28609),",
		func(balancer string) {
			k, stream := ingress{kind: "Deployment", replicas: 2, preStop: 5, policy: "Local"}.start(balancer, "1s")
			direct := k.Connection("ext", "nodeport/n1/default/ingress").Stream("every=1s")
			k.Do("agent * kill").Advance(30 * time.Second)
			expectLoss(stream, "removed all nodes although they forward")
			Expect(direct).To(tank.LoseNothing())
		},
		Entry("and then drops connections", "azure"),
		Entry("and then also uses nodes without a Pod", "aws-nlb"),
	)
})
