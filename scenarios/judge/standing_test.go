package judge_test

import (
	"fmt"
	"maps"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
)

// openFlowScenario starts a UDP flow, and then runs a step that stops new flows but not the open one.
const openFlowScenario = `nodes n1 n2
external ext next=n1
pod default/dns node=n2 app=dns
apply dns.yaml
settle
probe ext -> lb/default/dns expect ok
stream old ext -> lb/default/dns every=5s flow=one sport=3000 next=n1
advance 2m
%s
settle
advance 6s
stream-stop old expect lost=0
-- dns.yaml --
apiVersion: v1
kind: Service
metadata: {name: dns}
spec: {type: LoadBalancer, selector: {app: dns}, ports: [{port: 53, protocol: UDP, targetPort: 8080}]}
status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}
-- deny.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}}
`

// blockOnlyNewFlows imitates an agent that blocks a Pod's way to the outside, but forgets its open flow.
const blockOnlyNewFlows = `stream out default/dns -> ext:8080/udp every=5s flow=one sport=3000
advance 6s
host n2 : iptables -t mangle -A FORWARD -p udp --dport 8080 ! --sport 3000 -j DROP
settle
stream-stop out`

// A flow may outlast new flows only for a documented reason.
func TestStandingFlowThatOutlastsNewFlows(t *testing.T) {
	for step, want := range map[string]string{
		`patch service default/dns {"spec":{"loadBalancerSourceRanges":["203.0.113.0/24"]}}`: "passed",
		`patch service default/dns {"spec":{"externalTrafficPolicy":"Local"}}`:               "passed",
		"apply deny.yaml": "no-expectation",
		"host default/dns : iptables -A INPUT -p udp ! --sport 3000 -j DROP": "typed-command",
		blockOnlyNewFlows: "failed",
	} {
		f, err := lang.Parse("open.scenario", fmt.Appendf(nil, openFlowScenario, step))
		if err != nil {
			t.Fatal(err)
		}
		run := fuzz.Do(f, fuzz.RunOptions{Seed: 1})
		count := run.Tally["standing-udp"]
		if run.Wrong != nil || count == nil {
			t.Fatalf("%s: the flow was not checked: %v", step, run.Wrong)
		}
		outcomes := map[string]int{"passed": count.Passed, "failed": count.Failed}
		maps.Copy(outcomes, count.Unjudged)
		maps.Copy(outcomes, count.Exempt)
		if outcomes[want] == 0 || (want != "failed" && len(run.Findings) > 0) {
			t.Errorf("%s: got %+v and %v, want %s", step, *count, run.Findings, want)
		}
	}
}
