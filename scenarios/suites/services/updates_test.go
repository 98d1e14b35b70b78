package services

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/e2e/suites/harness"
	"towtank/tank"
)

const (
	selector  = "selector: {app: web}"
	port80    = "ports: [{port: 80, targetPort: 8080}]"
	udp80     = "ports: [{port: 80, protocol: UDP, targetPort: 5353}]"
	tcpAndUDP = "[{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, protocol: UDP, targetPort: 5353}]"
	// proxyAll is the setting for specs whose clients are nodes or external hosts. By default, the documented
	// installation leaves such clients to kube-proxy.
	proxyAll = "proxyAll=true"
	vip      = "10.96.0.100"
	// many is the option for enough connections to reach both of two endpoints. They miss one once in 500 million runs.
	many = "count=30"
)

// server listens only on the usual target ports, which differ between TCP and UDP.
var server = []tank.PodOption{tank.Labels{"app": "web"}, tank.TCP(8080), tank.UDP(5353)}

// cluster starts three nodes and an external host, with the server Pods a and b, and a client Pod on each node.
//
//	      ext
//	┌──────┼──────┐
//	n1     n2     n3
//	a,c1   b,c2   c3
func cluster(settings ...string) *tank.Tank {
	GinkgoHelper()
	return clusterWith(server, settings...)
}

// clusterWith is like cluster, with other options for the server Pods.
func clusterWith(server []tank.PodOption, settings ...string) *tank.Tank {
	GinkgoHelper()
	k := harness.Start(tank.Nodes("n1", "n2", "n3"), tank.With(settings...))
	k.AddExternal("ext").CreatePod("default/a", "n1", server...).CreatePod("default/b", "n2", server...)
	return k.CreatePod("default/c1", "n1").CreatePod("default/c2", "n2").CreatePod("default/c3", "n3")
}

// service returns the manifest of the Service web with the ClusterIP vip. rest holds the other fields of its spec.
func service(rest string) string {
	return "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: default}\nspec: {clusterIP: 10.96.0.100, " +
		rest + "}\n"
}

func patch(k *tank.Tank, json string) {
	GinkgoHelper()
	k.Patch("service", "default/web", json)
}

func reachBoth() types.GomegaMatcher { return tank.BeSpreadOver("default/a", "default/b") }

// expectInside asserts that matcher matches the connections to the target to, from Pods on every node. On the
// userspace datapath, it also checks connections from nodes.
func expectInside(k *tank.Tank, to string, matcher types.GomegaMatcher, options ...string) {
	GinkgoHelper()
	clients := []string{"default/b", "default/c1", "default/c2", "default/c3"}
	if harness.OnUserspace() {
		clients = append(clients, "node/n1", "node/n3")
	}
	for _, from := range clients {
		Expect(k.Connection(from, to, options...)).To(matcher)
	}
}

var _ = harness.Describe("A Service", func() {
	It("serves a changed port or protocol, and rejects the old one", harness.Core, func() {
		k := cluster().Apply(service(selector + ", " + port80))
		expectInside(k, vip+":80", reachBoth(), many)
		k.Apply(service(selector + ", ports: [{port: 81, targetPort: 8080}]"))
		expectInside(k, vip+":81", reachBoth(), many)
		expectInside(k, vip+":80", tank.BeRejected())
		k.Apply(service(selector + ", ports: [{port: 81, protocol: UDP, targetPort: 5353}]"))
		expectInside(k, vip+":81/udp", reachBoth(), many)
		expectInside(k, vip+":81/tcp", tank.BeRejected())
	})

	It("moves to a changed target port without losing a connection", func() {
		k := clusterWith(append([]tank.PodOption{tank.TCP(9090)}, server...)).Apply(service(selector + ", " + port80))
		stream := k.Connection("default/c3", vip+":80").Stream("every=100ms")
		k.Apply(service(selector + ", ports: [{port: 80, targetPort: 9090}]"))
		expectInside(k, vip+":80", tank.BeSpreadOver("default/a:9090", "default/b:9090"), many)
		Expect(stream).To(tank.LoseNothing())
	})

	It("moves its node port, and closes the old one", func() {
		const spec = "type: NodePort, " + selector + ", ports: [{port: 80, targetPort: 8080, nodePort: %d}]"
		k := cluster(proxyAll).Apply(service(fmt.Sprintf(spec, 30001)))
		Expect(k.Connection("ext", "node/n3:30001", many)).To(reachBoth())
		stream := k.Connection("default/c3", vip+":80").Stream("every=100ms")
		k.Apply(service(fmt.Sprintf(spec, 30002)))
		Expect(k.Connection("ext", "node/n3:30002", many)).To(reachBoth())
		Expect(k.Connection("ext", "node/n3:30001")).To(tank.BeRejected())
		Expect(k.Connection("default/c1", "node/n2:30001")).To(tank.BeRejected())
		Expect(stream).To(tank.LoseNothing())
	})

	It("follows its selector, even to no Pod, while another Service keeps its endpoints", func() {
		k := cluster().Apply(service(selector+", "+port80),
			"{apiVersion: v1, kind: Service, metadata: {name: other}, spec: {"+selector+", "+port80+"}}")
		k.CreatePod("default/x", "n3", tank.Labels{"app": "new"})
		other := k.Connection("default/c3", "svc/default/other").Stream("every=100ms")
		patch(k, `{"spec":{"selector":{"app":"new"}}}`)
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/x"), "count=5")
		patch(k, `{"spec":{"selector":{"app":"none"}}}`)
		expectInside(k, vip+":80", tank.BeRejected())
		Expect(other).To(tank.BeAnsweredBy("default/a", "default/b"))
	})

	It("keeps each client at one endpoint only while it has session affinity", func() {
		k := cluster().Apply(service("sessionAffinity: ClientIP, " + selector + ", " + port80))
		expectInside(k, vip+":80", tank.Experience("sticky"), "count=15")
		patch(k, `{"spec":{"sessionAffinity":"None"}}`)
		expectInside(k, vip+":80", reachBoth(), many)
		patch(k, `{"spec":{"sessionAffinity":"ClientIP"}}`)
		expectInside(k, vip+":80", tank.Experience("sticky"), "count=15")
	})

	DescribeTable("uses only local endpoints while its external policy is Local",
		func(affinity string) {
			const spec = "type: NodePort, " + selector + ", " + port80
			k := cluster(proxyAll).Apply(service(spec + ", sessionAffinity: " + affinity))
			at := func(node string) tank.Connection {
				return k.Connection("ext", "nodeport/"+node+"/default/web", "count=6")
			}
			for _, node := range []string{"n1", "n2", "n3"} {
				Expect(at(node)).To(tank.BeAnswered())
			}
			patch(k, `{"spec":{"externalTrafficPolicy":"Local"}}`)
			Expect(at("n1")).To(And(tank.BeAnsweredBy("default/a"), tank.ArriveFrom("ext")))
			Expect(at("n2")).To(And(tank.BeAnsweredBy("default/b"), tank.ArriveFrom("ext")))
			Expect(k.Connection("ext", "nodeport/n3/default/web")).To(tank.BeDropped())
			patch(k, `{"spec":{"externalTrafficPolicy":"Cluster"}}`)
			Expect(at("n3")).To(tank.BeAnswered())
		},
		Entry("without affinity", "None"),
		Entry("with affinity", "ClientIP"),
	)

	It("uses only local endpoints while its internal policy is Local", func() {
		k := cluster().Apply(service(selector + ", " + port80)).Settle()
		patch(k, `{"spec":{"internalTrafficPolicy":"Local"}}`)
		Expect(k.Connection("default/c1", vip+":80", many)).To(tank.BeAnsweredBy("default/a"))
		Expect(k.Connection("default/c2", vip+":80", many)).To(tank.BeAnsweredBy("default/b"))
		Expect(k.Connection("default/c3", vip+":80")).To(tank.BeDropped())
		patch(k, `{"spec":{"internalTrafficPolicy":"Cluster"}}`)
		expectInside(k, vip+":80", reachBoth(), many)
	})

	It("replaces one load-balancer address, and the other loses nothing", func() {
		k := cluster(proxyAll).Apply(service("type: LoadBalancer, "+selector+", "+port80) +
			"status: {loadBalancer: {ingress: [{ip: 192.0.2.10}, {ip: 192.0.2.11}]}}\n")
		Expect(k.Connection("ext", "192.0.2.11:80")).To(tank.BeAnswered())
		stream := k.Connection("ext", "192.0.2.10:80").Stream("every=100ms")
		patch(k, `{"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.10"},{"ip":"192.0.2.12"}]}}}`)
		Expect(k.Connection("ext", "192.0.2.12:80")).To(tank.BeAnswered())
		Expect(k.Connection("ext", "192.0.2.11:80")).To(tank.BeDropped())
		Expect(stream).To(tank.LoseNothing())
	})

	It("narrows and widens its source ranges", func() {
		k := cluster(proxyAll).Do("external far ip=172.18.5.5")
		k.Apply(service("type: LoadBalancer, "+selector+", "+port80) +
			"status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}\n")
		near := k.Connection("ext", "lb/default/web")
		far := k.Connection("far", "lb/default/web")
		Expect(far).To(tank.BeAnswered())
		patch(k, `{"spec":{"loadBalancerSourceRanges":["172.18.0.0/24"]}}`)
		Expect(far).To(tank.BeDropped())
		Expect(near).To(tank.BeAnswered())
		patch(k, `{"spec":{"loadBalancerSourceRanges":["172.18.0.0/16"]}}`)
		Expect(far).To(tank.BeAnswered())
		Expect(near).To(tank.BeAnswered())
	})

	It("is left alone while it names another proxy", func() {
		k := cluster().Apply(service(selector + ", " + port80))
		patch(k, `{"metadata":{"labels":{"service.kubernetes.io/service-proxy-name":"mesh"}}}`)
		Expect(k.Connection("default/c3", vip+":80")).To(tank.BeDropped())
		patch(k, `{"metadata":{"labels":null}}`)
		expectInside(k, vip+":80", reachBoth(), many)
	})

	It("with the external policy Local still serves Pods of a node without an endpoint", func() {
		k := cluster(proxyAll).Apply(service(fmt.Sprintf(localBalancer, 32000)) +
			"status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}\n")
		Expect(k.Connection("ext", "192.0.2.10:80", "next=n3")).To(tank.BeDropped())
		for _, to := range []string{vip + ":80", "192.0.2.10:80", "node/n3:30080"} {
			Expect(k.Connection("default/c3", to, many)).To(reachBoth())
		}
	})

	It("is gone if it was deleted while the agent was down", func() {
		k := cluster(proxyAll).Apply(service(fmt.Sprintf(localBalancer, 32000)))
		Expect(k.Connection("ext", "node/n1:30080")).To(tank.BeAnswered())
		k.KillAgent("n1").Delete(service(selector)).Advance(time.Second).StartAgent("n1")
		Expect(k.Connection("default/c1", vip+":80")).To(tank.BeDropped())
		Expect(k.Connection("ext", "node/n1:30080")).To(tank.BeRejected())
	})

	It("goes through all types without losing a connection to its ClusterIP", func() {
		k := cluster(proxyAll).Apply(service(selector + ", " + port80))
		web := k.Connection("default/c3", vip+":80")
		stream := web.Stream("every=100ms")
		open := web.Open()
		for _, t := range []string{"NodePort", "LoadBalancer", "NodePort", "ClusterIP", "LoadBalancer", "ClusterIP"} {
			patch(k, `{"spec":{"type":"`+t+`"}}`)
			Expect(open).To(tank.BeAnswered())
			if t != "ClusterIP" {
				Expect(k.Connection("ext", "nodeport/n3/default/web")).To(tank.BeAnswered())
			}
		}
		Expect(stream).To(tank.ArriveFrom("default/c3"))
	})

	It("gains and loses an address family, and the other loses nothing", func(ctx SpecContext) {
		k := cluster("ip=dual").Apply(service("ipFamilies: [IPv4], " + selector + ", " + port80))
		stream := k.Connection("default/c3", vip+":80").Stream("every=100ms")
		patch(k, `{"spec":{"ipFamilyPolicy":"RequireDualStack","ipFamilies":["IPv4","IPv6"]}}`)
		dual, err := k.Client().CoreV1().Services("default").Get(ctx, "web", metav1.GetOptions{})
		Expect(err).NotTo(HaveOccurred())
		v6 := "[" + dual.Spec.ClusterIPs[1] + "]:80"
		Expect(k.Connection("default/c3", v6, many)).To(reachBoth())
		patch(k, `{"spec":{"ipFamilyPolicy":"SingleStack","ipFamilies":["IPv4"],"clusterIPs":["10.96.0.100"]}}`)
		Expect(k.Connection("default/c3", v6)).To(tank.BeDropped())
		Expect(stream).To(tank.LoseNothing())
	})

	It("causes no write if a change and its undoing arrive together", func() {
		k := cluster().Apply(service(selector+", "+port80)).Settle().Do("mark", "watch n1 close service")
		k.Apply(service(selector+", ports: [{port: 81, targetPort: 8080}]"), service(selector+", "+port80))
		k.Do("watch n1 release").Settle().Do("expect-writes n1 switch=0 host=0 api=0")
		Expect(k.Connection("default/c1", vip+":80", many)).To(reachBoth())
	})

	DescribeTable("is served in its new form if it changed while the agent was",
		func(end func(*tank.Tank, string) *tank.Tank) {
			k := cluster(proxyAll).Apply(service("type: NodePort, " + selector + ", " + port80))
			Expect(k.Connection("default/c1", vip+":80")).To(tank.BeAnswered())
			end(k, "n1").Apply(service("type: NodePort, externalTrafficPolicy: Local, " + selector +
				", ports: [{port: 81, targetPort: 8080}]"))
			k.Advance(time.Second).StartAgent("n1")
			Expect(k.Connection("ext", "nodeport/n1/default/web", many)).
				To(And(tank.BeAnsweredBy("default/a"), tank.ArriveFrom("ext")))
			Expect(k.Connection("default/c1", vip+":81", many)).To(reachBoth())
			Expect(k.Connection("default/c1", vip+":80")).To(tank.BeRejected())
		},
		Entry("stopped", (*tank.Tank).StopAgent),
		Entry("killed", (*tank.Tank).KillAgent),
	)

	It("moves a UDP flow off an endpoint that it no longer selects", func() {
		k := cluster().Apply(service(selector+", "+udp80)).UnlabelPod("default/b", "app")
		flow := k.Connection("default/c3", vip+":80/udp").Open()
		Expect(flow).To(tank.BeAnsweredBy("default/a"))
		k.LabelPod("default/b", tank.Labels{"app": "web"}).Settle().UnlabelPod("default/a", "app")
		Expect(flow).To(tank.BeAnsweredBy("default/b"))
	})

	It("ends a UDP flow when it is deleted, and serves the flow when it is created again", func() {
		k := cluster().Apply(service(selector + ", " + udp80))
		flow := k.Connection("default/c3", vip+":80/udp").Open()
		k.Delete(service(selector + ", " + udp80))
		Expect(flow).To(tank.BeDropped())
		k.Apply(service(selector + ", " + udp80))
		Expect(flow).To(tank.BeAnswered())
	})
})
