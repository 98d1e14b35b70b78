package suite_test

import (
	"os"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/tank"
	"towtank/tank/suite"
)

func TestGuideShowsTheRestOfThisFile(t *testing.T) {
	g := NewWithT(t)
	source, err := os.ReadFile("guide_test.go")
	g.Expect(err).NotTo(HaveOccurred())
	_, example, _ := strings.Cut(string(source), "\n}\n\n")
	g.Expect(example).To(HavePrefix("var _ = It("))
	g.Expect(os.ReadFile("../../docs/simulator/suites.md")).To(ContainSubstring(example))
}

var _ = It("reaches a Pod that is recreated on another node", func() {
	k := suite.Start().CreatePod("default/client", "n1")
	for _, node := range []string{"n1", "n2", "n1"} {
		k.CreatePod("default/job", node)
		Expect(k.Connection("default/client", "default/job")).To(tank.BeAnswered())
		k.DeletePod("default/job")
	}
})

const service = `
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {version: blue}, ports: [{port: 80, targetPort: 8080}]}
`

var _ = It("switches a Service to other Pods without losing a connection", func() {
	k := suite.Start().Apply(service).CreatePod("default/client", "n1")
	k.CreatePod("default/blue", "n1", tank.Labels{"version": "blue"})
	k.CreatePod("default/green", "n2", tank.Labels{"version": "green"})
	Expect(k.Connection("default/client", "default/green")).To(tank.BeAnswered())
	web := k.Connection("default/client", "svc/default/web")
	Expect(web).To(tank.BeAnsweredBy("default/blue"))

	traffic := web.Stream("every=100ms")
	k.Patch("service", "default/web", `{"spec": {"selector": {"version": "green"}}}`)
	Expect(web).To(tank.BeAnsweredBy("default/green"))
	Expect(traffic).To(tank.LoseNothing())
})

const egress = `
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: all}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool}
`

var _ = It("keeps a connection when the holder of its Egress IP dies", func() {
	mayHold := tank.Labels{"egress": "yes"}
	k := suite.Start(tank.Nodes("n1", "n2", "n3")).AddExternal("bank").CreatePod("default/shop", "n1")
	k.LabelNode("n2", mayHold).Apply(egress)
	Expect(k.Address("egress/all")).To(tank.BeHeldBy("n2"))

	toBank := k.LabelNode("n3", mayHold).Connection("default/shop", "bank")
	call, traffic := toBank.Open(), toBank.Stream("every=100ms")
	k.PowerOff("n2")

	Expect(k.Address("egress/all")).To(k.Within(20*time.Second, tank.BeHeldBy("n3")))
	Expect(call).To(tank.ArriveFrom("egress/all"))
	Expect(traffic).To(tank.OnlyArriveFrom("egress/all"))
})
