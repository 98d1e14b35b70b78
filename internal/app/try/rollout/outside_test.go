package rollout_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/app/try/checks"
	"towtank/internal/app/try/rollout"
	"towtank/internal/lib/slow"
	"towtank/internal/scenarios/balancer"
)

// ingress returns the example of an ingress controller, after replacing each old text by its new one.
func ingress(t *testing.T, oldNew ...string) string {
	t.Helper()
	data, err := os.ReadFile("../../../../scenarios/tour/ingress.yaml")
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
