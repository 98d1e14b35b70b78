package services

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"
	"github.com/onsi/gomega/types"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

const deployment = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      containers: [{name: main, image: main, lifecycle: {preStop: {sleep: {seconds: 2}}}}]
`

// localBalancer is the format of a Service spec with externalTrafficPolicy Local. Its argument is the health check node
// port.
const localBalancer = "type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: %d, " + selector +
	", ports: [{port: 80, targetPort: 8080, nodePort: 30080}]"

// slice is the format of an EndpointSlice of the Service web. Its arguments are a number for the name, and the
// endpoints.
const slice = `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-%d, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [%s]
`

func healthy() types.GomegaMatcher   { return tank.Experience("http=200") }
func unhealthy() types.GomegaMatcher { return tank.Experience("http=503") }

var _ = harness.Describe("In a rolling update, a Service", func() {
	It("loses no new connection, and its UDP flows move to the new Pods", SpecPriority(1), func() {
		k := cluster().Apply(deployment, service("selector: {app: shop}, ports: "+tcpAndUDP))
		tcp := k.Connection("default/c3", vip+":80").Stream("every=100ms")
		udp := k.Connection("default/c3", vip+":53/udp").Open()

		k.Restart("deployment", "default/shop")
		Expect(tcp).To(tank.LoseNothing())
		Expect(udp).To(tank.BeAnswered())
	})

	It("keeps the connections of a terminating endpoint, and gives it new ones only if it has no other", func() {
		k := cluster().Apply(service(selector+", ports: "+tcpAndUDP)).SetPodReady("default/b", false)
		tcp := k.Connection("default/c3", vip+":80").Open()
		udp := k.Connection("default/c3", vip+":53/udp").Open()

		k.TerminatePod("default/a")
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/a"))
		suite.ExpectEach([]tank.Socket{tcp, udp}, tank.BeAnsweredBy("default/a"))

		k.SetPodReady("default/b", true)
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/b"), "count=5")
		Expect(tcp).To(tank.BeAnsweredBy("default/a"))

		k.DeletePod("default/a")
		Expect(udp).To(tank.BeAnsweredBy("default/b"))
		k.TerminatePod("default/b").SetPodReady("default/b", false)
		expectInside(k, vip+":80", tank.BeRejected())
	})

	It("with the policy Local serves from a terminating endpoint, and asks the load balancer to stop", func() {
		k := cluster(proxyAll).Apply(service(fmt.Sprintf(localBalancer, 32000)))
		web := k.Connection("ext", "node/n1:30080", "count=5")
		health := k.Connection("ext", "node/n1:32000/http")
		stream := k.Connection("ext", "node/n1:30080").Stream("every=100ms")
		Expect(health).To(healthy())

		k.TerminatePod("default/a")
		Expect(health).To(unhealthy())
		Expect(web).To(tank.BeAnsweredBy("default/a"))
		Expect(k.Connection("default/c1", vip+":80", "count=5")).To(tank.BeAnsweredBy("default/b"))

		k.CreatePod("default/new", "n1", server...)
		Expect(health).To(healthy())
		Expect(web).To(tank.BeAnsweredBy("default/new"))
		k.DeletePod("default/a")
		Expect(stream).To(tank.ArriveFrom("ext"))
	})

	It("moves a client with session affinity off an endpoint that is no longer ready", func() {
		k := cluster().Apply(service("sessionAffinity: ClientIP, "+selector+", "+port80)).SetPodReady("default/b",
			false)
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/a"))
		k.SetPodReady("default/b", true)
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/a"), "count=5")
		k.SetPodReady("default/a", false)
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/b"), "count=5")
	})
})

var _ = harness.Describe("A health check port", func() {
	It("says which nodes have an endpoint, moves with the Service, and closes with the policy", func() {
		k := cluster(proxyAll).Apply(service(fmt.Sprintf(localBalancer, 32000)))
		at := func(node string, port int) tank.Connection {
			return k.Connection("ext", fmt.Sprintf("node/%s:%d/http", node, port))
		}
		Expect(at("n2", 32000)).To(healthy())
		Expect(at("n3", 32000)).To(unhealthy())

		k.SetPodReady("default/b", false).CreatePod("default/new", "n3", server...).RestartAgent("n1")
		Expect(at("n1", 32000)).To(healthy())
		Expect(at("n2", 32000)).To(unhealthy())
		Expect(at("n3", 32000)).To(healthy())

		k.Delete(service(selector)).Apply(service(fmt.Sprintf(localBalancer, 32001)))
		Expect(at("n3", 32000)).To(tank.BeRejected())
		Expect(at("n3", 32001)).To(healthy())

		patch(k, `{"spec":{"externalTrafficPolicy":"Cluster","healthCheckNodePort":null}}`)
		Expect(at("n3", 32001)).To(tank.BeRejected())
	})
})

var _ = harness.Describe("The endpoints of a Service", func() {
	const x, y = "{addresses: [10.10.1.200], nodeName: n1%s}", "{addresses: [10.10.2.200], nodeName: n2%s}"
	withoutSelector := func() *tank.Tank {
		GinkgoHelper()
		k := cluster().Apply(service(port80)).CreatePod("default/x", "n1", tank.PodIP("10.10.1.200"))
		return k.CreatePod("default/y", "n2", tank.PodIP("10.10.2.200"))
	}

	It("stay while they move from one EndpointSlice to another", func() {
		x := fmt.Sprintf(x, "")
		y := fmt.Sprintf(y, "")
		k := withoutSelector().Apply(fmt.Sprintf(slice, 1, x+", "+y))
		stream := k.Connection("default/c3", vip+":80").Stream("every=100ms")

		k.Apply(fmt.Sprintf(slice, 2, x)).Settle().Apply(fmt.Sprintf(slice, 1, y))
		expectInside(k, vip+":80", tank.BeSpreadOver("default/x", "default/y"), many)
		k.Delete(fmt.Sprintf(slice, 1, y))
		expectInside(k, vip+":80", tank.BeAnsweredBy("default/x"), "count=5")
		Expect(stream).To(tank.LoseNothing())
	})

	It("are those of the client's zone, while all have a hint", func() {
		const hint = ", hints: {forZones: [{name: %s}]}"
		inZone := func(endpoint, zone string) string { return fmt.Sprintf(endpoint, fmt.Sprintf(hint, zone)) }
		k := withoutSelector().Apply(fmt.Sprintf(slice, 1, inZone(x, "east")+", "+inZone(y, "west")))
		web := k.Connection("default/c3", vip+":80", many)
		Expect(web).To(tank.BeSpreadOver("default/x", "default/y"))

		k.LabelNode("n3", tank.Labels{"topology.kubernetes.io/zone": "east"})
		Expect(web).To(tank.BeAnsweredBy("default/x"))
		k.LabelNode("n3", tank.Labels{"topology.kubernetes.io/zone": "west"})
		Expect(web).To(tank.BeAnsweredBy("default/y"))
		k.Apply(fmt.Sprintf(slice, 1, fmt.Sprintf(x, "")+", "+inZone(y, "west")))
		Expect(web).To(tank.BeSpreadOver("default/x", "default/y"))
	})

	It("keep serving it when another Service with the same ones is deleted", func() {
		const other = "{apiVersion: v1, kind: Service, metadata: {name: other}, spec: {" + selector +
			", ports: " + tcpAndUDP + "}}"
		k := cluster().Apply(service(selector+", ports: "+tcpAndUDP), other)
		flow := k.Connection("default/c3", vip+":53/udp").Stream("every=100ms", "flow=one")

		k.Delete(other)
		expectInside(k, vip+":80", reachBoth(), many)
		patch(k, `{"spec":{"ports":[{"name":"udp","port":53,"protocol":"UDP","targetPort":5353}]}}`)
		expectInside(k, vip+":53/udp", reachBoth(), many)
		Expect(flow).To(tank.LoseNothing())
	})

	It("may be on the network of their node", func() {
		k := cluster(proxyAll).Apply(service("type: NodePort, selector: {app: daemon}, " + port80))
		k.Do("pod default/daemon node=n1 app=daemon hostNetwork=true")
		expectInside(k, vip+":80", tank.BeAnswered())
		for _, node := range []string{"n1", "n2"} {
			Expect(k.Connection("ext", "nodeport/"+node+"/default/web")).To(tank.BeAnswered())
		}
	})

	It("are all served again after Open vSwitch has restarted", func() {
		k := cluster().Apply(service(selector + ", " + port80)).Settle()
		k.RestartOVS("n1").RestartOVS("n3").Advance(time.Second)
		expectInside(k, vip+":80", reachBoth(), many)
	})
})
