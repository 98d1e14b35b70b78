package services

import (
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

var _ = Describe("The rules of a removed kube-proxy", func() {
	const nat = "host n1 : iptables -t nat "
	// start returns a node on which kube-proxy's rules lead the UDP port 30053 to the Pod old, and a flow through them.
	start := func(settings ...string) (*tank.Tank, tank.Connection) {
		k := harness.Start(tank.Nodes("n1"), tank.With(append(settings, proxyAll, "dirty=false")...))
		k.AddExternal("ext").Do("pod default/old node=n1 ip=10.10.1.20").Settle()
		k.Do("pod kube-system/kube-proxy node=n1 hostNetwork=true serve=10249/tcp").Advance(10 * time.Second)
		k.Do(nat+"-N KUBE-NODEPORTS", nat+"-A PREROUTING -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS",
			nat+"-A KUBE-NODEPORTS -p udp -m udp --dport 30053 -j DNAT --to-destination 10.10.1.20:8080")
		flow := k.Connection("ext", "node/n1:30053/udp", "sport=3000")
		Expect(flow).To(tank.BeAnsweredBy("default/old"))
		return k, flow
	}
	// keepSending lets the agent's waiting time pass, while the flow keeps its conntrack entry alive.
	keepSending := func(k *tank.Tank, flow tank.Connection) {
		for range 4 {
			k.Advance(10 * time.Second)
			flow.Try()
		}
	}

	It("no longer keep the port of a deleted Service open", func() {
		k, flow := start("removeKubeProxyRules=true")
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		Expect(flow).To(tank.BeRejected())
	})

	It("no longer hold a UDP flow at a former endpoint", func() {
		k, flow := start("removeKubeProxyRules=true")
		k.Do("pod default/new node=n1 app=web")
		k.Apply(service("type: NodePort, " + selector +
			", ports: [{port: 53, protocol: UDP, targetPort: 8080, nodePort: 30053}]"))
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		Expect(flow).To(tank.BeAnsweredBy("default/new"))
	})

	It("stay while kube-proxy runs", func() {
		k, flow := start("removeKubeProxyRules=true")
		keepSending(k, flow)
		Expect(flow).To(tank.BeAnsweredBy("default/old"))
	})

	It("go although a Pod outside kube-system has the label of kube-proxy", func() {
		k, flow := start("removeKubeProxyRules=true")
		k.Do("pod default/pushprox node=n1 hostNetwork=true component=kube-proxy")
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		Expect(flow).To(tank.BeRejected())
	})

	It("hold no UDP flow after somebody else has removed them", func() {
		k, flow := start("removeKubeProxyRules=true")
		k.Do("pod default/new node=n1 app=web")
		k.Apply(service("type: NodePort, " + selector +
			", ports: [{port: 53, protocol: UDP, targetPort: 8080, nodePort: 30053}]"))
		k.Do(nat+"-D PREROUTING -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS", nat+"-F KUBE-NODEPORTS",
			nat+"-X KUBE-NODEPORTS")
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		Expect(flow).To(tank.BeAnsweredBy("default/new"))
	})

	It("stay until the API server answers", func() {
		k, flow := start("removeKubeProxyRules=true")
		k.DeletePod("kube-system/kube-proxy").Settle().Do("partition n1 | api")
		keepSending(k, flow)
		Expect(flow).To(tank.BeAnsweredBy("default/old"))
		k.Do("heal")
		keepSending(k, flow)
		keepSending(k, flow)
		Expect(flow).To(tank.BeRejected())
	})

	It("stay if the Service of the API server is left to them", func() {
		k, flow := start("removeKubeProxyRules=true", "skipServices=default/kubernetes")
		k.Apply("{apiVersion: v1, kind: Service, metadata: {name: kubernetes}, spec: {ports: [{port: 443}]}}")
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		Expect(flow).To(tank.BeAnsweredBy("default/old"))
		k.Do("expect-event node n1 reason=KubeProxyRulesRemain count=1")
	})

	It("stay if they come back without a sign of kube-proxy", func() {
		k, flow := start("removeKubeProxyRules=true")
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		k.Do(nat+"-N KUBE-SERVICES", nat+"-A OUTPUT -j KUBE-SERVICES").Advance(5 * time.Minute)
		k.Do("expect-dump n1 host has KUBE-SERVICES", "expect-event node n1 reason=KubeProxyRulesRemain count=1")
	})

	It("go if they appear on a node that never had kube-proxy", func() {
		k := harness.Start(tank.Nodes("n1"), tank.With("removeKubeProxyRules=true", proxyAll, "dirty=false"))
		k.Advance(5*time.Minute).Do(nat+"-N KUBE-SERVICES", nat+"-A OUTPUT -j KUBE-SERVICES")
		k.Advance(95 * time.Second).Do("expect-dump n1 host lacks KUBE-SERVICES")
	})

	DescribeTable("stay", func(settings ...string) {
		k, flow := start(settings...)
		keepSending(k.DeletePod("kube-system/kube-proxy"), flow)
		Expect(flow).To(tank.BeAnsweredBy("default/old"))
	},
		Entry("without the setting", "removeKubeProxyRules=false"),
		Entry("if the agent serves only some Services", "removeKubeProxyRules=true", "serviceProxyName=towtank"),
	)
})
