package services

import (
	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	patch "k8s.io/apimachinery/pkg/types"

	"towtank/tank"
)

var _ = DescribeTable("A Service that a client patches", Label("live"),
	func(ctx SpecContext, change string, experience types.GomegaMatcher) {
		k := tank.Start(GinkgoT()).Apply(service(selector + ", " + port80))
		k.Do("pod default/a node=n1 app=web", "pod default/client node=n2").Settle()
		web := k.Connection("default/client", "svc/default/web:80")
		Expect(web).To(tank.BeAnsweredBy("default/a"))

		Expect(k.Client().CoreV1().Services("default").Patch(ctx, "web", patch.MergePatchType, []byte(change),
			metav1.PatchOptions{})).Error().NotTo(HaveOccurred())
		k.Settle()
		Expect(web).To(experience)
	},
	Entry("goes on as a NodePort", `{"spec":{"type":"NodePort"}}`, tank.ArriveFrom("default/client")),
	Entry("rejects without Pods", `{"spec":{"selector":{"app":"none"}}}`, tank.BeRejected()),
	Entry("drops without Pods on the node", Label("local"), `{"spec":{"internalTrafficPolicy":"Local"}}`,
		tank.BeDropped()),
)
