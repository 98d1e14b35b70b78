package cli

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/internal/diagnose/bundle"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// do runs the commands in the open scenario.
func do(t *testing.T, live *runner.Live, commands ...string) {
	t.Helper()
	for _, command := range commands {
		step, err := lang.ParseStep(command)
		NewWithT(t).Expect(err).NotTo(HaveOccurred(), command)
		NewWithT(t).Expect(live.Do(lang.Line{Step: step})).To(Succeed(), command)
	}
}

// The Pod web keeps its status, as after an installation over another plugin, or after its link was deleted.
func TestAPodWithoutAnInterfaceIsNotInvented(t *testing.T) {
	const missing = "Pod default/web runs, but has no interface on n2"
	for _, fault := range []string{
		"cni del - default/web node=n2",
		"fail n2 link count=1000\nhost default/web : ip link del eth0", // the agent cannot create it again
	} {
		t.Run(fault, func(t *testing.T) {
			g := NewWithT(t)
			s, _ := realShop(t, fault+"\nadvance 30s")
			for _, ends := range [][2]string{
				{"default/client", "default/web"}, {"default/client", "svc/default/web"}, {"default/web", "default/db"},
			} {
				g.Expect(traceCluster(t, s, ends[0], ends[1])).To(And(ContainSubstring(missing),
					ContainSubstring("verdict: drop"), Not(ContainSubstring("n2: no difference"))))
			}
			g.Expect(traceCluster(t, s, "default/client", "default/db")).To(ContainSubstring("verdict: ok"))
			g.Expect(outputOf(t, exitFailed, "try", bundleOf(t, s))).
				To(And(ContainSubstring(missing), Not(ContainSubstring("disagree"))))
		})
	}
}

func TestTraceInventsNoAddress(t *testing.T) {
	g := NewWithT(t)
	scenario := fmt.Sprintf(shopScenario, "agent controller stop\napply gateway.yaml\nadvance 20s") +
		strings.Replace(gatewayManifests, ", egressIP: 172.18.0.161", "", 1)
	s, _ := realCluster(t, strings.Replace(scenario, "=vxlan", "=vxlan strictEgress=true", 1))
	for _, ends := range [][2]string{{"default/client", "ext"}, {"ext", "lb/default/front"}} {
		out := traceCluster(t, s, ends[0], ends[1])
		g.Expect(out).To(And(ContainSubstring("NoAddress: towtank-controller has not allocated"),
			Not(ContainSubstring("172.18.0.16")), Not(ContainSubstring("verdict: ok"))))
	}
}

// Services go away after the API objects were read, and before the nodes are.
func TestAChangeDuringTheCollectionIsNoDifference(t *testing.T) {
	const changing = "the cluster was changing"
	changingShop := func(changes int) *bundle.Source {
		scenario := fmt.Sprintf(shopScenario, "")
		for i := range changes {
			scenario += fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: s%d},\n"+
				"  spec: {selector: {app: db}, ports: [{port: 80}]}}\n", i)
		}
		live := liveCluster(t, scenario)
		s, _ := serveCluster(t, live.World())
		exec := s.Exec
		var mu sync.Mutex
		s.Exec = func(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			if changes > 0 && agent.Spec.NodeName == "n1" && command[1] == "node" {
				changes--
				do(t, live, fmt.Sprint("delete service default/s", changes), "settle")
			}
			return exec(ctx, agent, command...)
		}
		return s
	}
	g := NewWithT(t)
	isClean := ContainSubstring("n1, n2: no difference")
	g.Expect(traceCluster(t, changingShop(1), "default/client", "default/web")).
		To(And(isClean, Not(ContainSubstring(changing))))
	g.Expect(traceCluster(t, changingShop(maxCollections), "default/client", "default/web")).
		To(And(isClean, ContainSubstring(changing)))
	g.Expect(outputOf(t, exitOK, "trace", "--brief", bundleOf(t, changingShop(1)), "client", "default/web")).
		To(MatchRegexp(changing + ".* Service default/s0 came or went"))
}

// In each collection, a Pod goes away after the API objects were read, and before its node is.
func TestAPodDeletedDuringTheCollectionIsNotReported(t *testing.T) {
	pods := ""
	for i := range maxCollections {
		pods += fmt.Sprintf("pod default/p%d node=n1\n", i)
	}
	live := liveCluster(t, fmt.Sprintf(shopScenario, pods+"settle"))
	s, _ := serveCluster(t, live.World())
	exec := s.Exec
	remaining := maxCollections
	var mu sync.Mutex
	s.Exec = func(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		if remaining > 0 && agent.Spec.NodeName == "n1" && command[1] == "node" {
			remaining--
			do(t, live, fmt.Sprint("delete pod default/p", remaining), "settle")
		}
		return exec(ctx, agent, command...)
	}
	NewWithT(t).Expect(traceCluster(t, s, "default/client", "default/web")).
		To(And(ContainSubstring("the cluster was changing"), Not(ContainSubstring("has no interface"))))
}

func TestPoolAddressesOfAnIdleServiceAndOfAStaleAgent(t *testing.T) {
	g := NewWithT(t)
	live := liveCluster(t, `nodes n1 n2
apply idle.yaml
settle
advance 90s
-- idle.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: shop}
spec: {ipRanges: [{start: 172.18.0.160, end: 172.18.0.169}], nodeSelector: {}}
---
apiVersion: v1
kind: Service
metadata: {name: front, namespace: default, annotations: {service.antrea.io/external-ip-pool: shop}}
spec: {type: LoadBalancer, externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 80}]}
`)
	isIdleOn := func(node string) OmegaMatcher {
		return ContainElement(MatchRegexp(`pool_addresses\{node=%q.*reason="NoEndpoints".*\} 1`, node))
	}
	g.Expect(scrape(t, live.World())).To(And(isIdleOn("n1"), isIdleOn("n2")))
	do(t, live, "partition n2 | api", "advance 2m")
	g.Expect(scrape(t, live.World())).
		To(And(isIdleOn("n1"), Not(ContainElement(ContainSubstring(`pool_addresses{node="n2"`)))))
}
