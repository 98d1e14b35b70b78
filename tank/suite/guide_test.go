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
	g.Expect(example).To(HavePrefix("const egress"))
	g.Expect(os.ReadFile("../../docs/simulator/suites.md")).To(ContainSubstring(example))
}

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
	const ip = "172.18.0.50"
	mayHold := tank.Labels{"egress": "yes"}
	k := suite.Start(tank.Nodes("n1", "n2", "n3")).AddExternal("bank").CreatePod("default/shop", "n1")
	k.LabelNode("n2", mayHold).Apply(egress)
	Expect(k.Address(ip)).To(tank.BeHeldBy("n2"))

	toBank := k.LabelNode("n3", mayHold).Connection("default/shop", "bank")
	call, traffic := toBank.Open(), toBank.Stream("every=100ms")
	k.PowerOff("n2")

	Expect(k.Address(ip)).To(k.Within(20*time.Second, tank.BeHeldBy("n3")))
	Expect(call).To(tank.ArriveFrom(ip))
	Expect(traffic).To(tank.OnlyArriveFrom(ip))
})
