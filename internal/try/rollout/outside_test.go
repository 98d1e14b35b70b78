package rollout_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/try/checks"
	"towtank/internal/try/rollout"
	"towtank/lib/slow"
	"towtank/scenarios/runner/balancer"
)

// ingress returns the example of an ingress controller, after replacing each old text by its new one.
func ingress(t *testing.T, oldNew ...string) string {
	t.Helper()
	data, err := os.ReadFile("../../../scenarios/tour/ingress.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return strings.NewReplacer(oldNew...).Replace(string(data))
}

// annotated returns the example with the given annotations on its Service. AWS- stands for that provider's prefix.
func annotated(t *testing.T, annotations string) string {
	t.Helper()
	annotations = strings.ReplaceAll(annotations, "AWS-", "service.beta.kubernetes.io/aws-load-balancer-")
	const service = "kind: Service\nmetadata: {name: ingress"
	return ingress(t, service, service+", annotations: {"+annotations+"}")
}

func behind(t *testing.T, preset string) rollout.Options {
	t.Helper()
	spec, err := balancer.ParseSpec(preset)
	if err != nil {
		t.Fatal(err)
	}
	return rollout.Options{Balancer: &spec}
}

func withMinimums(t *testing.T, m balancer.Minimums) string {
	t.Helper()
	return ingress(t, "seconds: 5", fmt.Sprint("seconds: ", m.PreStop),
		"GracePeriodSeconds: 30", fmt.Sprint("GracePeriodSeconds: ", m.GracePeriod),
		"minReadySeconds: 0", fmt.Sprint("minReadySeconds: ", m.MinReady))
}

func TestAnIngressPassesAfterTheAdvisedEdits(t *testing.T) {
	slow.Test(t)
	// The preset kind reacts within the five seconds of the example.
	for _, preset := range []string{"aws-classic", "aws-nlb", "aws-lbc", "gcp", "gcp-ingress-gce", "azure"} {
		t.Run(preset, func(t *testing.T) {
			t.Parallel()
			g := NewWithT(t)
			before := reportWith(t, ingress(t), behind(t, preset))
			g.Expect(before.OK).To(BeFalse())
			g.Expect(before.Findings).To(HaveEach(HaveField("Minimums", Not(BeNil()))), "%s", before)

			after := reportWith(t, withMinimums(t, *before.Findings[0].Minimums), behind(t, preset))
			g.Expect(after.OK).To(BeTrue(), "%s", after)
			g.Expect(after.String()).To(HavePrefix("✓ Service default/ingress, also through " + preset))
		})
	}
}

func TestEachMinimumIsNeeded(t *testing.T) {
	slow.Test(t)
	for field, m := range map[string]balancer.Minimums{
		"spec.template.spec.containers[0].lifecycle.preStop": {PreStop: 19, GracePeriod: 30, MinReady: 15},
		"spec.template.spec.terminationGracePeriodSeconds":   {PreStop: 25, GracePeriod: 15, MinReady: 15},
		"spec.minReadySeconds":                               {PreStop: 25, GracePeriod: 30},
	} {
		text := strings.Replace(withMinimums(t, m), "initialDelaySeconds: 10", "periodSeconds: 1", 1)
		report := reportWith(t, text, behind(t, "aws-nlb"))
		NewWithT(t).Expect(report.Findings).To(ConsistOf(HaveField("Field", field)), "%s", report)
	}
}

func TestWhichServicesAreTestedFromOutside(t *testing.T) {
	strict := rollout.Options{Checks: checks.Options{Strict: true}}
	const podTargets = "AWS-type: external, AWS-nlb-target-type: ip"
	for _, c := range []struct {
		name, text string
		options    rollout.Options
		ok         bool
		want       string
	}{
		{"unknown", ingress(t), strict, true, "was not tested, because its load balancer is unknown"},
		{"Pod IPs", annotated(t, podTargets), strict, true, "was not tested, because its load balancer sends to Pod IPs"},
		{"Pod IPs with the flag", annotated(t, podTargets), behind(t, "aws-nlb"), true, "only from inside the cluster"},
		{"annotations", annotated(t, `AWS-type: nlb, AWS-healthcheck-interval: "5"`), strict, false, "for up to 10s"},
		{"a bad annotation", annotated(t, "AWS-healthcheck-interval: soon"), behind(t, "aws-nlb"), false, `Found "soon"`},
		{"Cluster", ingress(t, "Policy: Local", "Policy: Cluster"), behind(t, "gcp"), true, "also through gcp"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			g := NewWithT(t)
			report := reportWith(t, c.text, c.options)
			g.Expect(report.String()).To(ContainSubstring(c.want))
			g.Expect(report.OK).To(Equal(c.ok), "%s", report)
		})
	}
}

// Three replicas occupy all nodes of the generated cluster, so only spare nodes can show the missing minReadySeconds.
func TestNewPodsStartOnNodesThatAreNotAcceptedYet(t *testing.T) {
	const surge = "replicas: 3\n  strategy: {rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}}"
	g := NewWithT(t)
	run := func(minReady int) *rollout.Report {
		text := withMinimums(t, balancer.Minimums{PreStop: 25, GracePeriod: 30, MinReady: minReady})
		return reportWith(t, strings.Replace(text, "replicas: 2", surge, 1), behind(t, "aws-nlb"))
	}
	report := run(0)
	isOfRestart := And(HaveField("Field", "spec.minReadySeconds"), HaveField("During", rollout.Restart))
	g.Expect(report.Findings).To(ConsistOf(isOfRestart), "%s", report)
	report = run(15)
	g.Expect(report.OK).To(BeTrue(), "%s", report)
}

func TestAPassSaysWhatADrainNeeds(t *testing.T) {
	g := NewWithT(t)
	text := withMinimums(t, balancer.Minimums{PreStop: 10, GracePeriod: 15, MinReady: 15})
	report := reportWith(t, text, behind(t, "azure"))
	g.Expect(report.OK).To(BeTrue(), "%s", report)
	g.Expect(report.String()).To(ContainSubstring("through azure, but only with a pause of 15 seconds between drains"))
	g.Expect(report.String()).To(ContainSubstring("keep the Pods on different nodes"))

	daemons := strings.NewReplacer("kind: Deployment", "kind: DaemonSet", "  replicas: 2\n", "").Replace(text)
	g.Expect(reportWith(t, daemons, behind(t, "azure")).String()).NotTo(ContainSubstring("minReadySeconds"))
}

func TestAWrongHealthCheckFailsAndNamesItsAnnotation(t *testing.T) {
	for _, c := range []struct{ key, value, want string }{
		{"protocol", "TCP", "only an HTTP check of the healthCheckNodePort"},
		{"port", "10254", "checks port 10254 of the nodes, but nothing listens there"},
		{"port", "traffic-port", "No preStop hook prevents that"},
	} {
		g := NewWithT(t)
		report := reportOf(t, annotated(t, fmt.Sprintf("AWS-type: nlb, AWS-healthcheck-%s: %q", c.key, c.value)))
		field := "metadata.annotations[service.beta.kubernetes.io/aws-load-balancer-healthcheck-" + c.key + "]"
		g.Expect(report.OK).To(BeFalse(), "%s", report)
		g.Expect(report.Findings).To(ConsistOf(HaveField("Field", field)), "%s", report)
		g.Expect(report.String()).To(ContainSubstring(c.want))
		g.Expect(report.Outside[0].NotTested).NotTo(HavePrefix("of "))
	}
}

func TestAnUnusedBalancerGetsAWarning(t *testing.T) {
	report := reportWith(t, ingress(t, "type: LoadBalancer", "type: NodePort"), behind(t, "gcp"))
	NewWithT(t).Expect(report.Warnings).To(ConsistOf(ContainSubstring("--balancer has no effect")))
}

// Only the container could tell what it answers, so the Service is not known to fail.
func TestACheckOfAPodInTheHostNetworkIsNotModelled(t *testing.T) {
	g := NewWithT(t)
	text := annotated(t, `AWS-type: nlb, AWS-healthcheck-port: "10254"`)
	report := reportOf(t, strings.Replace(text, "      containers:", "      hostNetwork: true\n      containers:", 1))
	g.Expect(report.OK).To(BeTrue(), "%s", report)
	g.Expect(report.String()).To(ContainSubstring("was not tested, because its load balancer cannot be modelled"))
}

// A Pod that stops can lose connections while a later deletion on its node keeps that node a target.
func TestPodsThatShareANodePassAfterTheAdvisedEdits(t *testing.T) {
	slow.Test(t)
	const apart = "      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: " +
		"[{labelSelector: {matchLabels: {app: ingress}}, topologyKey: kubernetes.io/hostname}]}}\n"
	g := NewWithT(t)
	many := strings.NewReplacer("replicas: 2", "replicas: 6", "initialDelaySeconds: 10", "periodSeconds: 1")
	report := reportWith(t, many.Replace(ingress(t)), behind(t, "aws-nlb"))
	g.Expect(report.Findings[0].Reason).To(ContainSubstring("podAntiAffinity"))

	text := many.Replace(withMinimums(t, *report.Findings[0].Minimums))
	report = reportWith(t, text, behind(t, "aws-nlb"))
	g.Expect(report.Findings).To(ConsistOf(HaveField("Field", "spec.template.spec.affinity")), "%s", report)

	report = reportWith(t, strings.Replace(text, "      containers:", apart+"      containers:", 1), behind(t, "aws-nlb"))
	g.Expect(report.OK).To(BeTrue(), "%s", report)
}
