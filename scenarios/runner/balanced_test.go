package runner_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

const throughBalancer = "stream s ext -> lb/default/web every=1s balancer="

func TestBalancerReports(t *testing.T) {
	for _, c := range []struct{ lines, outcome, text string }{
		{throughBalancer + "gcp\napply deny.yaml\nadvance 3s\nstream-stop s expect lost=0", "fail",
			"n2 passed the health check of gcp, but lost connections: NetworkPolicy default/deny"},
		{throughBalancer + "gcp\npod-ready default/web false\nadvance 3s\nstream-stop s expect lost=0", "fail",
			"n2 stopped serving when its health check began to fail, but gcp sends to n2 for up to 24s"},
		{throughBalancer + "aws-classic\nagent n2 kill\nadvance 3s\nstream-stop s expect lost=0",
			"fail balancer-undecided", "n2 fails its health check"},
		{throughBalancer + "gcp\nstream-stop s expect lost=0", "pass stream-too-short", "sent only once"},
		{"stream s ext -> lb/default/web:81 every=1s balancer=gcp", "invalid", "Service default/web has no port 81"},
		{"stream s ext -> svc/default/web every=1s balancer=gcp", "invalid", "balancer needs a target lb/NS/NAME"},
		{"stream s default/client -> lb/default/web every=1s balancer=gcp", "invalid", "needs an external host"},
		{throughBalancer + "gcp flow=one", "invalid", "only new connections are modelled"},
		{throughBalancer + "aws", "invalid", `shop.scenario:9: stream: balancer: found "aws", allowed: aws-classic`},
	} {
		g := NewWithT(t)
		got := runInShop("", c.lines)
		g.Expect(got.outcome).To(Equal(c.outcome), "%s\n%s", c.lines, got.report)
		g.Expect(got.report).To(ContainSubstring(c.text))
	}
}

func TestUndecidedStreamsFail(t *testing.T) {
	for reason, lines := range map[string]string{
		"balancer-undecided": throughBalancer + "aws-classic\nagent n2 kill\nadvance 3s\nstream-stop s expect lost=0",
		"interval-too-long": "stream s default/client -> default/web every=10s\nadvance 5s\npartition n3 | ext\n" +
			"advance 2s\nheal\nadvance 20s\nstream-stop s expect outage<=1s",
	} {
		got := runInShop("", lines)
		NewWithT(t).Expect(got.outcome).To(Equal("fail "+reason), got.report)
	}
}

// Each fault begins and ends between two regular samples of the stream.
func TestBalancerSeesAShortFailureOfTheHealthCheck(t *testing.T) {
	for _, fault := range []string{
		"azure\nadvance 1100ms\nagent n2 kill\nadvance 700ms\nagent n2 start",
		"azure\nadvance 1100ms\nagent n2 restart",
		"azure\nadvance 1100ms\npartition ext | n2\nadvance 700ms\nheal",
	} {
		got := runInShop("", throughBalancer+fault+"\nsettle\nadvance 30s\nstream-stop s expect lost=0")
		NewWithT(t).Expect(got.outcome).To(Equal("fail"), "%s\n%s", fault, got.report)
	}
}

// The Deployment has all the minimums of these balancers, so no advice may name one of its fields.
func TestBalancerAdvisesOnlyWhatCanHelp(t *testing.T) {
	const (
		stream  = "stream s ext -> lb/default/web every=100ms balancer="
		exclude = " node.kubernetes.io/exclude-from-external-load-balancers=true\n"
		start   = "apply web.yaml\nsettle\n"
	)
	_, manifests, _ := strings.Cut(fmt.Sprintf(balancedRollout, "", "", "", "Local"), "-- web.yaml --\n")
	for want, lines := range map[string]string{
		"drain the next node only when the new Pods have been ready for 15 seconds": start + stream +
			"azure\nnode-cordon n2\nnode-drain n1\nadvance 3s\nnode-drain n2",
		"The Pod on n1 stopped after 25s.*Keep the Pods on different nodes": "node-cordon n2\nnode-cordon n3\n" +
			"node-cordon n4\n" + start + "node-uncordon n2\n" + stream + "aws-nlb\nnode-cordon n1\n" +
			"delete pod default/web-0\nadvance 13s\ndelete pod default/web-1",
		"have the label node.kubernetes.io/exclude-from-external-load-balancers: n1, n2": start + stream +
			"azure\nadvance 1s\nlabel node/n1" + exclude + "label node/n2" + exclude,
	} {
		text := "nodes n1 n2 n3 n4\nexternal ext\n" + lines + "\nsettle\nadvance 60s\nstream-stop s expect lost=0\n"
		var out strings.Builder
		_, err := runner.Run(mustParse(t, text+"-- web.yaml --\n"+manifests), runner.Options{Seed: 1},
			&report.Text{W: &out})
		NewWithT(t).Expect(err).NotTo(HaveOccurred())
		NewWithT(t).Expect(out.String()).To(And(MatchRegexp(want), Not(ContainSubstring("at least"))))
	}
}

func TestStreamSaysThatItsClientIsGone(t *testing.T) {
	got := runInShop("", outStream+"pod-delete default/client\nadvance 5s\nstream-stop s expect lost=0")
	NewWithT(t).Expect(got.report).To(ContainSubstring("the client Pod default/client was deleted or replaced"))
}

const balancedRollout = `nodes %s
external ext
apply web.yaml
settle
%s
restart deployment web
advance 60s
%s
-- web.yaml --
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  minReadySeconds: 15
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: main, image: main, lifecycle: {preStop: {sleep: {seconds: 25}}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, externalTrafficPolicy: %s, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

// BenchmarkBalancedStream reports the time that a stream through a balancer adds to a rollout with 5 and with 50 nodes.
// The metric 50/5 is 10 if that time is in proportion to the nodes.
func BenchmarkBalancedStream(b *testing.B) {
	run := func(nodes int, policy, start, stop string) time.Duration {
		var names []string
		for i := range nodes {
			names = append(names, fmt.Sprint("n", i+1))
		}
		f, err := lang.Parse("rollout.scenario", fmt.Appendf(nil, balancedRollout, strings.Join(names, " "), start, stop,
			policy))
		if err != nil {
			b.Fatal(err)
		}
		opts := runner.Options{Seed: 1, NoInvariants: true, NoEnd: true}
		end, err := runner.Run(f, opts, &report.Text{W: io.Discard})
		if err != nil || end.Outcome != runner.Pass {
			b.Fatalf("%d nodes: %s: %v", nodes, end.Outcome, err)
		}
		return end.Wall
	}
	for _, policy := range []string{"Local", "Cluster"} {
		b.Run(policy, func(b *testing.B) {
			added := map[int]time.Duration{}
			for b.Loop() {
				for _, nodes := range []int{5, 50} {
					const start = "stream s ext -> lb/default/web every=100ms balancer=aws-nlb"
					added[nodes] += run(nodes, policy, start, "stream-stop s expect lost=0") - run(nodes, policy, "", "")
				}
			}
			b.ReportMetric(added[5].Seconds()/float64(b.N), "s/5-nodes")
			b.ReportMetric(added[50].Seconds()/float64(b.N), "s/50-nodes")
			b.ReportMetric(float64(added[50])/float64(added[5]), "50/5")
		})
	}
}
