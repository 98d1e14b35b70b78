package services

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	. "github.com/onsi/ginkgo/v2"
	. "github.com/onsi/gomega"

	"towtank/e2e/suites/harness"
	"towtank/tank"
	"towtank/tank/suite"
)

// variants are different specs and statuses for the same Service.
var variants = []struct{ name, spec, status string }{
	{name: "plain", spec: selector + ", " + port80},
	{name: "another port", spec: selector + ", ports: [{port: 81, targetPort: 8080}]"},
	{name: "another target", spec: selector + ", ports: [{port: 80, targetPort: 9090}]"},
	{name: "two ports",
		spec: selector +
			", ports: [{name: a, port: 80, targetPort: 8080}, {name: b, protocol: UDP, port: 80, targetPort: 5353}]"},
	{name: "UDP", spec: selector + ", ports: [{port: 80, protocol: UDP, targetPort: 5353}]"},
	{name: "no endpoint", spec: "selector: {app: none}, " + port80},
	{name: "affinity", spec: "sessionAffinity: ClientIP, " + selector + ", " + port80},
	{name: "short affinity",
		spec: "sessionAffinity: ClientIP, sessionAffinityConfig: {clientIP: {timeoutSeconds: 7}}, " + selector + ", " +
			port80},
	{name: "internal Local", spec: "internalTrafficPolicy: Local, " + selector + ", " + port80},
	{name: "external address", spec: "externalIPs: [192.0.2.20], " + selector + ", " + port80},
	{name: "external address of a node", spec: "externalIPs: [172.18.0.11, 192.0.2.20], " + selector + ", " + port80},
	{name: "node port", spec: "type: NodePort, " + selector +
		", ports: [{port: 80, targetPort: 8080, nodePort: 30080}]"},
	{name: "node port, affinity, Local",
		spec: "type: NodePort, externalTrafficPolicy: Local, sessionAffinity: ClientIP, " + selector +
			", ports: [{port: 80, targetPort: 8080, nodePort: 30080}]"},
	{
		name: "load balancer", spec: "type: LoadBalancer, " + selector +
			", ports: [{port: 80, targetPort: 8080, nodePort: 30080}]",
		status: "status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}",
	},
	{
		name: "load balancer, Local",
		spec: "type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 32000, " + selector +
			", ports: [{port: 80, targetPort: 8080, nodePort: 30080}]",
		status: "status: {loadBalancer: {ingress: [{ip: 192.0.2.10}, {ip: 192.0.2.11}]}}",
	},
	{
		name: "load balancer, ranges",
		spec: "type: LoadBalancer, allocateLoadBalancerNodePorts: true, loadBalancerSourceRanges: [172.18.0.0/24], " +
			selector + ", ports: [{port: 80, targetPort: 8080, nodePort: 30080}]",
		status: "status: {loadBalancer: {ingress: [{ip: 192.0.2.11}]}}",
	},
	{name: "dual stack",
		spec: "ipFamilyPolicy: RequireDualStack, ipFamilies: [IPv4, IPv6], clusterIPs: [10.96.0.100, " +
			"'fd00:96::100'], " + selector + ", " + port80},
}

func manifest(i int) string {
	s := variants[i].spec
	if !strings.Contains(s, "ipFamilyPolicy") {
		s = "ipFamilyPolicy: SingleStack, ipFamilies: [IPv4], clusterIPs: [10.96.0.100], " + s
	}
	return service(s) + variants[i].status + "\n"
}

// desiredState returns the sorted contents of the Stores of both nodes. Each settle checks that the nodes match their
// Stores.
func desiredState(k *tank.Tank) []string {
	GinkgoHelper()
	return slices.Sorted(strings.Lines(k.Read("dump n1 store") + k.Read("dump n2 store")))
}

// testsUpdate reports whether this run tests the update from variant from to variant to. It always tests the update
// from the following variant. In the simulator, without -short, it also tests a third of the other pairs, so that three
// consecutive seeds cover them all.
func testsUpdate(from, to int) bool {
	inThisRun := suite.Simulated() && !testing.Short() && (from+to+int(GinkgoRandomSeed()))%3 == 0
	return from != to && (from == (to+1)%len(variants) || inThisRun)
}

// The variants are split among specs, so that real nodes can run them in parallel.
var _ = DescribeTable("Updating a Service gives what creating it gives", SpecPriority(1),
	func(first, last int) {
		k := harness.Start(tank.With(proxyAll, "ip=dual", "loadBalancerMode=dsr")).AddExternal("ext")
		k.CreatePod("default/a", "n1", server...).CreatePod("default/b", "n2", server...)
		for to := first; to <= last; to++ {
			created := desiredState(k.Apply(manifest(to)))
			Expect(created).To(ContainElement(ContainSubstring(vip)))
			k.Delete(manifest(to)).Settle()
			for from := range variants {
				if !testsUpdate(from, to) {
					continue
				}
				By("updating from " + variants[from].name + " to " + variants[to].name)
				k.Apply(manifest(from))
				// Traffic leaves conntrack entries and learned flows.
				k.Connection("default/a", vip+":80").Try()
				k.Connection("default/a", vip+":80/udp").Try()
				k.Connection("ext", "node/n1:30080").Try()
				if variants[from].status != "" {
					Expect(k.Connection("ext", "lb/default/web")).To(tank.BeAnswered())
				}
				Expect(cmp.Diff(created, desiredState(k.Apply(manifest(to))))).To(BeEmpty(), "-created +updated")
				k.Do("mark").NoOp(func() { k.Apply(manifest(to)) })
				k.Settle().Do("expect-writes * switch=0 host=0 api=0")
				k.Delete(manifest(to)).Settle()
			}
		}
	},
	Entry("for ports and endpoints", 0, 5),
	Entry("for affinity, policies and external addresses", 6, 10),
	Entry("for node ports, load balancers and dual stack", 11, len(variants)-1),
)
