// Package tank starts a simulated Kubernetes cluster inside a Go test. The nodes run Towtank's real agent, so a test
// can create Pods, Services and Egresses, inject failures, and check what happens to connections. It works with package
// testing and with Ginkgo, and needs neither root nor other programs.
//
//	g, k := gomega.NewWithT(t), tank.Start(t, tank.AutoSettle())
//	k.Apply(deployment, service).CreatePod("default/client", "n1")
//	g.Expect(k.Connection("default/client", "svc/default/web")).To(tank.BeAnswered())
//
// The examples show Pod churn, a Service update and an Egress migration. docs/simulator/go.md in the repository
// explains how to add the package to your module.
//
// # Changing the cluster
//
// [Start] returns a [Tank], the handle of a cluster. Most of its methods return the Tank, so that calls can be chained.
// If a method cannot do its work, it fails the test immediately.
//
//   - Objects: [Tank.Apply], [Tank.Delete], [Tank.Patch], and the clients [Tank.Client] and [Tank.CRDClient].
//   - Pods: [Tank.CreatePod], [Tank.DeletePod], [Tank.TerminatePod], [Tank.LabelPod] and [Tank.Restart].
//   - Machines: [Tank.AddNode], [Tank.LabelNode], [Tank.DrainNode], [Tank.RemoveNode] and [Tank.AddExternal].
//   - Failures: [Tank.KillAgent], [Tank.RestartOVS], [Tank.PowerOff], [Tank.Isolate] and [Tank.InjectFault].
//
// [Tank.Do] runs any other command of the scenario language, which docs/reference/scenarios.md describes.
//
// # Time
//
// The cluster runs on a virtual clock, which stands still between calls. [Tank.Settle] runs the cluster until the
// agents have no work left. With the option [AutoSettle], each matcher calls it for you.
//
// Settle does not wait for periodic timers, such as those that detect a dead node. Use [Tank.Advance] to let that
// time pass, or the matchers [Tank.Within] and [Tank.Throughout]. They take the place of Gomega's Eventually and
// Consistently, which cannot advance the virtual clock. If one of those polls a cluster that stands still, the test
// logs a hint, or fails with the option [StrictPolling].
//
// # Checking connections
//
// [Tank.Connection] describes a client and a target. Pass it to Gomega with a matcher such as [BeAnswered],
// [BeAnsweredBy], [ArriveFrom], [BeDenied] or [BeRejected]. A [Socket] is a connection that stays open. A [Stream]
// keeps opening connections while the test changes the cluster.
//
// In the simulator, a matcher tests every endpoint that the connection can be sent to, so its result does not depend on
// load balancing. Both To and NotTo fail if the result would prove nothing, which is the case if:
//
//   - only some of the endpoints satisfy the matcher;
//   - no packet could be sent, for example because the client Pod is not running;
//   - the test names a Pod or an address that has never existed;
//   - a policy of another network plugin may apply to the connection.
//
// Likely mistakes that do not invalidate a result are written to the test's log as warnings. go test shows the log with
// -v, or if the test fails.
//
// # Repeating a failure
//
// A test behaves the same on every run with the same [Seed]. Each call is recorded as a command of the scenario
// language, and a failed test saves these commands as a file. Use that file with towtank view, towtank shrink or
// towtank trace. [Tank.AgentLog] returns the log of the agents, whose errors a failed test prints too.
//
// Package [towtank/tank/suite] adds what a Ginkgo suite needs.
//
// # Real nodes and real API servers
//
// To run the same test on real Open vSwitch, call Use from package [towtank/e2e/suites], and set the environment
// variable TOWTANK_BACKEND to ovsdummy or netns. There, a matcher sees only the endpoints that its connections reach.
//
// To test an operator, use [Join] instead of Start. It adds simulated nodes to a real API server, such as that of
// envtest.
package tank
