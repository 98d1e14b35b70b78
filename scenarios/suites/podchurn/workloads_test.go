package podchurn

import (
	"fmt"
	"time"

	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

const onlyClients = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-clients}
spec:
  podSelector: {matchLabels: {role: db}}
  ingress: [{from: [{podSelector: {matchLabels: {role: client}}}]}]
`

const dbService = `
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {role: db}
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, protocol: UDP, targetPort: 8080}]
`

const statefulSet = `
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {role: db}}
  template:
    metadata: {labels: {role: db}}
    spec: {nodeSelector: {disk: ssd}, containers: [{name: db, image: db}]}
`

// job is the format of a Job manifest. Its arguments are the name and the role label.
const job = `
apiVersion: batch/v1
kind: Job
metadata: {name: %s}
spec:
  template:
    metadata: {labels: {role: %s}, annotations: {towtank/run-for: 20s}}
    spec: {nodeName: n1, restartPolicy: Never, containers: [{name: work, image: work}]}
`

var (
	dbRole     = tank.Labels{"role": "db"}
	clientRole = tank.Labels{"role": "client"}
	ssd        = tank.Labels{"disk": "ssd"}
)

var _ = harness.Describe("The Pod of a StatefulSet", func() {
	It("moves to another node and back, and its Service and policy follow", func() {
		k := cluster().LabelNode("n1", ssd).Apply(statefulSet, dbService, onlyClients).LabelPod("default/s1",
			clientRole)
		flow := k.Connection("default/s1", "svc/default/db:udp").Open()
		denied := k.Connection("default/s2", "svc/default/db:tcp").Stream("every=100ms")

		for _, move := range [][2]string{{"n1", "n2"}, {"n2", "n1"}} {
			k.UnlabelNode(move[0], "disk").LabelNode(move[1], ssd).Do("delete pod default/db-0")
			Expect(k.Connection("default/db-0", "ext")).To(tank.ArriveFrom("node/" + move[1]))
			Expect(k.Connection("default/s1", "svc/default/db:tcp")).To(tank.BeAnsweredBy("default/db-0"))
			Expect(k.Connection("default/s2", "default/db-0")).To(tank.BeDenied())
			Expect(flow).To(tank.BeAnsweredBy("default/db-0"))
		}
		Expect(denied).To(tank.NeverArrive())
	})

	// The runtime sends no CNI DEL for the old sandbox, so the agent must detect by itself that the sandbox is stale.
	It("leaves no sandbox behind if it moves while the agent is down", func() {
		k := cluster().Do("cni add old default/db-0 node=n1 expect ok")
		oldAddress := k.Connection("default/s2", k.Connection("default/db-0", "default/s2").Try().Source)
		Expect(oldAddress).To(tank.BeAnswered())

		k.KillAgent("n1").DeletePod("default/db-0").Advance(time.Second).CreatePod("default/db-0", "n2")
		k.StartAgent("n1")
		Expect(oldAddress).To(tank.BeDropped())
		expectConnected(k, "default/db-0")
	})
})

var _ = harness.Describe("The Pod of a Job", func() {
	// Node n1 has five Pod addresses. A finished Pod keeps its address in its status, even after another Pod gets it.
	It("gets the address of a finished one, and not its permissions", SpecPriority(1), func() {
		k := cluster("podCIDRSize=29").Apply(onlyClients).CreatePod("default/db", "n2", dbRole)
		k.CreatePod("default/filler1", "n1").CreatePod("default/filler2", "n1").CreatePod("default/filler3",
			"n1").Settle()
		for i, role := range []string{"client", "db", "stranger"} {
			name := fmt.Sprint("job", i)
			pod := "default/" + name + "-0"
			k.Apply(fmt.Sprintf(job, name, role))
			toDB := tank.BeDenied()
			toJob := tank.BeAnsweredBy(pod)
			if role == "client" {
				toDB = tank.ArriveFrom(pod)
			} else if role == "db" {
				toJob = tank.BeDenied()
			}
			Expect(k.Connection(pod, "default/db", "sport=3000")).To(toDB)
			Expect(k.Connection("default/s2", pod)).To(toJob)
			k.Advance(21 * time.Second)
		}
	})
})

var _ = harness.Describe("A UDP flow of a deleted Pod", func() {
	const address = tank.PodIP("10.10.1.200")

	DescribeTable("does not let the next Pod with that address",
		func(replace func(k *tank.Tank)) {
			k := cluster().Apply(onlyClients).CreatePod("default/db", "n2", dbRole)
			k.CreatePod("default/old", "n1", clientRole, address)
			Expect(k.Connection("default/old", "default/db:8080/udp", "sport=3000").Open()).To(tank.BeAnswered())

			replace(k)
			k.CreatePod("default/new", "n1", address).SettleWithin(2 * time.Minute)
			Expect(k.Connection("default/new", "default/db:8080/udp", "sport=3000")).To(tank.BeDenied())
		},
		Entry("pass a policy", func(k *tank.Tank) { k.DeletePod("default/old") }),
		Entry("pass a policy, if the agent was down", func(k *tank.Tank) {
			k.KillAgent("n1").DeletePod("default/old").Advance(time.Second).StartAgent("n1")
		}),
	)

	It("does not reach the next Pod with that address, if a policy protects it", func() {
		k := cluster().Apply(onlyClients).CreatePod("default/old", "n1", address)
		local := k.Connection("default/s1", "10.10.1.200:8080/udp", "sport=3000")
		remote := k.Connection("default/s2", "10.10.1.200:8080/udp", "sport=3000")
		suite.ExpectEach([]tank.Connection{local, remote}, tank.BeAnsweredBy("default/old"))

		k.DeletePod("default/old").CreatePod("default/new", "n1", dbRole, address)
		suite.ExpectEach([]tank.Connection{local, remote}, tank.BeDenied())
	})

	It("leaves its Service for the next endpoint, and not for the next Pod with that address", func() {
		k := cluster().Apply(dbService).CreatePod("default/old", "n1", dbRole, address)
		flow := k.Connection("default/s2", "svc/default/db:udp").Open()

		k.DeletePod("default/old").CreatePod("default/other", "n1", address).CreatePod("default/new", "n2", dbRole)
		Expect(flow).To(tank.BeAnsweredBy("default/new"))
	})
})

var _ = harness.Describe("When the container runtime restarts,", func() {
	It("its checks and its garbage collection spare the running Pods", func() {
		k := cluster().Do("cni add lost default/lost node=n1 expect ok")
		lost := k.Connection("default/s2", k.Connection("default/lost", "default/s2").Try().Source)
		stream := k.Connection("default/s2", "default/s1").Stream("every=100ms", "flow=one")

		k.Do("cni status node=n1 expect ok", "cni check - default/s1 node=n1 expect ok", "cni gc - node=n1 expect ok")
		Expect(lost).To(tank.BeDropped())
		Expect(stream).To(tank.LoseNothing())
	})

	It("Pods get new sandboxes, and their Service and policy follow", func() {
		k := cluster().Apply(dbService, onlyClients).CreatePod("default/db", "n1", dbRole)
		k.LabelPod("default/s1", clientRole).CreatePod("default/client", "n2", clientRole)
		flow := k.Connection("default/client", "svc/default/db:udp").Open()
		denied := k.Connection("default/s2", "svc/default/db:tcp").Stream("every=100ms")

		k.StopPod("default/db").StopPod("default/s1").StartPod("default/s1").StartPod("default/db")
		Expect(k.Connection("default/s1", "svc/default/db:tcp")).To(tank.BeAnsweredBy("default/db"))
		Expect(flow).To(tank.BeAnsweredBy("default/db"))
		Expect(denied).To(tank.NeverArrive())
	})
})

var _ = harness.Describe("A Namespace that is deleted", func() {
	It("takes its Pods along, and a new one of that name does not inherit its policy", func() {
		const closed = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, " +
			"metadata: {name: closed, namespace: shop}, spec: {podSelector: {}}}"
		const slowToStop = "{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: shop}, spec: {nodeName: n1, " +
			"containers: [{name: c, image: c, ports: [{containerPort: 8080}], " +
			"lifecycle: {preStop: {sleep: {seconds: 1}}}}]}}"
		k := cluster().Apply(closed).Apply(slowToStop).Settle()
		Expect(k.Connection("default/s2", "shop/web:8080")).To(tank.BeDenied())
		denied := k.Connection("default/s2", "shop/web:8080").Stream("every=100ms")

		k.TerminateNamespace("shop").Advance(3 * time.Second)
		Expect(denied).To(tank.NeverArrive())
		k.Do("namespace shop").CreatePod("shop/web", "n1")
		expectConnected(k, "shop/web")
	})
})
