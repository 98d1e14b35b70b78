package tank_test

import (
	"fmt"
	"time"

	"github.com/onsi/gomega"

	"towtank/tank"
)

// exampleT stands in for the *testing.T of a test.
type exampleT struct{ cleanup func() }

func (*exampleT) Helper()                           {}
func (t *exampleT) Cleanup(f func())                { t.cleanup = f }
func (*exampleT) Failed() bool                      { return false }
func (*exampleT) Logf(format string, args ...any)   { fmt.Printf(format, args...) }
func (*exampleT) Errorf(format string, args ...any) { fmt.Printf(format, args...) }
func (*exampleT) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
func (*exampleT) Skipf(format string, args ...any)  { panic(fmt.Sprintf(format, args...)) }

func Example() {
	t := &exampleT{}
	k := tank.Start(t, tank.AutoSettle())
	defer t.cleanup()

	k.Apply(deployment(2), service()).CreatePod("default/client", "n1")
	fmt.Println(k.Connection("default/client", "svc/default/web", "count=20").Try().Backends)
	// Output: [default/web-0:8080 default/web-1:8080]
}

// A Pod gets the address of a deleted Pod, but not the access that a NetworkPolicy gave to that Pod.
func Example_podChurn() {
	t := &exampleT{} // in a test, use its *testing.T or GinkgoT()
	g := gomega.NewWithT(t)
	k := tank.Start(t, tank.AutoSettle())
	defer t.cleanup()

	k.CreatePod("default/db", "n1", tank.Labels{"app": "db"}).Apply(`
		apiVersion: networking.k8s.io/v1
		kind: NetworkPolicy
		metadata: {name: db}
		spec:
		  podSelector: {matchLabels: {app: db}}
		  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
	`)
	address := tank.PodIP("10.10.2.9")
	k.CreatePod("default/web", "n2", address, tank.Labels{"app": "web"})
	g.Expect(k.Connection("default/web", "default/db")).To(tank.ArriveFrom("10.10.2.9"))

	k.DeletePod("default/web").Settle().CreatePod("default/job", "n2", address)
	fromJob := k.Connection("default/job", "default/db")
	g.Expect(fromJob).To(tank.BeDenied())
	fmt.Println(fromJob.Try().Verdict)
	// Output: drop
}

// A Service switches from one version of an application to the next, without losing a connection.
func Example_serviceUpdate() {
	t := &exampleT{} // in a test, use its *testing.T or GinkgoT()
	g := gomega.NewWithT(t)
	k := tank.Start(t, tank.AutoSettle())
	defer t.cleanup()

	k.CreatePod("default/blue", "n1", tank.Labels{"version": "blue"})
	k.CreatePod("default/green", "n2", tank.Labels{"version": "green"})
	k.CreatePod("default/client", "n1").Apply(`
		apiVersion: v1
		kind: Service
		metadata: {name: web}
		spec:
		  selector: {version: blue}
		  ports: [{port: 80, targetPort: 8080}]
	`)
	web := k.Connection("default/client", "svc/default/web")
	fmt.Println("before:", web.Try().Backends)

	stream := web.Stream()
	k.Patch("service", "default/web", `{"spec":{"selector":{"version":"green"}}}`)
	g.Expect(stream).To(tank.LoseNothing())
	fmt.Println("after:", web.Try().Backends)
	// Output:
	// before: [default/blue:8080]
	// after: [default/green:8080]
}

// The node that holds an Egress IP loses power. The address moves to another node, and the Pod keeps using it.
func Example_egressMigration() {
	t := &exampleT{} // in a test, use its *testing.T or GinkgoT()
	g := gomega.NewWithT(t)
	k := tank.Start(t, tank.AutoSettle(), tank.Nodes("n1", "n2", "n3"))
	defer t.cleanup()

	const ip = "172.18.0.50"
	k.LabelNode("n2", tank.Labels{"egress": "yes"}).LabelNode("n3", tank.Labels{"egress": "yes"})
	k.AddExternal("firewall").CreatePod("default/billing", "n1", tank.Labels{"app": "billing"}).Apply(`
		apiVersion: crd.antrea.io/v1beta1
		kind: ExternalIPPool
		metadata: {name: pool}
		spec:
		  ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}]
		  nodeSelector: {matchLabels: {egress: "yes"}}
		---
		apiVersion: crd.antrea.io/v1beta1
		kind: Egress
		metadata: {name: billing}
		spec:
		  appliedTo: {podSelector: {matchLabels: {app: billing}}}
		  externalIPPool: pool
	`)
	outside := k.Connection("default/billing", "firewall")
	fmt.Println(outside.Try().Source, "is on", k.Holder(ip))

	k.PowerOff(k.Holder(ip))
	moved := func() bool { return len(k.Holders(ip)) == 1 }
	g.Expect(k.AdvanceUntil(2*time.Second, moved)).To(gomega.BeTrue())
	fmt.Println(outside.Try().Source, "is on", k.Holder(ip))
	// Output:
	// 172.18.0.50 is on n3
	// 172.18.0.50 is on n2
}

func ExampleBeDenied() {
	t := &exampleT{}
	g := gomega.NewWithT(t)
	k := tank.Start(t, tank.AutoSettle())
	defer t.cleanup()

	k.Apply(deployment(1), closed).CreatePod("default/client", "n2")
	g.Expect(k.Connection("default/client", "default/web-0")).To(tank.BeDenied())
	fmt.Println(k.Connection("default/web-0", "default/client").Try().Verdict)
	// Output: ok
}

// A node keeps forwarding while its agent is down, until its switch restarts and loses its flows.
func ExampleTank_Do() {
	t := &exampleT{}
	k := tank.Start(t, tank.AutoSettle(), tank.Nodes("a", "b"), tank.With("ip=dual"))
	defer t.cleanup()

	k.CreatePod("default/one", "a").CreatePod("default/two", "b").Settle()
	across := k.Connection("default/one", "default/two", "family=v6")
	for _, step := range []string{"agent a kill", "ovs a restart", "agent a start"} {
		k.Do(step)
		fmt.Println(step+":", across.Try().Verdict)
	}
	// Output:
	// agent a kill: ok
	// ovs a restart: drop
	// agent a start: ok
}
