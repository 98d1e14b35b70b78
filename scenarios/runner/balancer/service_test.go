package balancer_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"towtank/scenarios/runner/balancer"
)

const local = "externalTrafficPolicy: Local, healthCheckNodePort: 32000"

// service returns a LoadBalancer Service. In annotations, AWS- and AZURE- stand for the providers' prefixes.
func service(t *testing.T, annotations, spec string) *corev1.Service {
	t.Helper()
	annotations = strings.NewReplacer("AWS-", "service.beta.kubernetes.io/aws-load-balancer-",
		"AZURE-", "service.beta.kubernetes.io/azure-load-balancer-").Replace(annotations)
	const format = "{metadata: {annotations: {%s}}, spec: {type: LoadBalancer, ports: [{name: web, nodePort: 30080}], %s}}"
	svc := &corev1.Service{}
	if err := yaml.UnmarshalStrict(fmt.Appendf(nil, format, annotations, spec), svc); err != nil {
		t.Fatal(err)
	}
	return svc
}

func resolve(text string, svc *corev1.Service) (balancer.Balancer, error) {
	spec, err := balancer.ParseSpec(text)
	if err != nil {
		return balancer.Balancer{}, err
	}
	return spec.For(svc)
}

func TestUserAndAnnotationsOverrideThePreset(t *testing.T) {
	const slow = `AWS-healthcheck-interval: "30", AWS-healthcheck-unhealthy-threshold: "3"`
	for _, c := range []struct{ spec, annotations, fields, want string }{
		{"aws-nlb", "", local, "{32000 true 10s 10s 2 2 false}"},
		{"aws-nlb", slow, local, "{32000 true 30s 10s 3 2 false}"},
		{"aws-nlb,interval=5s", slow, local, "{32000 true 5s 10s 3 2 false}"},
		{"gcp", slow, local, "{32000 true 8s 1s 3 1 false}"},
		{"aws-nlb", `AWS-healthcheck-port: "10256", AWS-healthcheck-protocol: http`, "", "{10256 true 30s 10s 3 3 false}"},
		{"aws-lbc", "AWS-healthcheck-port: traffic-port", local, "{0 false 10s 6s 2 2 false}"},
		{"azure", `AZURE-health-probe-num-of-probe: "4"`, local, "{32000 true 5s 0s 4 4 true}"},
		{"custom,interval=1s,unhealthy=3,healthy=2,port=10256", "", "", "{10256 true 1s 1s 3 2 false}"},

		{"aws-nbl", "", "", `did you mean "aws-nlb"`},
		{"custom,interval=1s", "", "", "custom needs its timing"},
		{"gcp,healthy=0", "", "", `healthy: found "0", allowed: 1 to 100`},
		{"gcp,fall=2", "", "", "fall: unknown key, allowed: interval=D"},
		{"aws-nlb", "AWS-healthcheck-interval: 10s", "", `healthcheck-interval]: found "10s", allowed: 1 to 600`},
		{"aws-nlb", "AWS-type: external, AWS-nlb-target-type: ip", "", "nlb-target-type]: the balancer sends to Pod IPs"},
		{"aws-lbc", "", "loadBalancerClass: eks.amazonaws.com/nlb", "spec.loadBalancerClass: the balancer sends to Pod"},
	} {
		b, err := resolve(c.spec, service(t, c.annotations, c.fields))
		got := fmt.Sprint(b.Check)
		if err != nil {
			got = err.Error()
		}
		NewWithT(t).Expect(got).To(ContainSubstring(c.want), "%+v", c)
	}
}

func TestDetect(t *testing.T) {
	for _, c := range []struct{ annotations, fields, want string }{
		{"", "", ""},
		{"AWS-type: nlb", "", "aws-nlb"},
		{"AWS-type: external", "", "aws-lbc"},
		{"AWS-backend-protocol: tcp", "", "aws-classic"},
		{"", "loadBalancerClass: service.k8s.aws/nlb", "aws-lbc"},
		{"AWS-type: nlb", "loadBalancerClass: example.com/other", ""},
		{"networking.gke.io/load-balancer-type: Internal", "", "gcp"},
		{"cloud.google.com/l4-rbs: enabled", "", "gcp-ingress-gce"},
		{`AZURE-internal: "true"`, "", "azure"},
		{`AZURE-internal: "true", AWS-type: nlb`, "", ""},
	} {
		g := NewWithT(t)
		svc := service(t, c.annotations, c.fields)
		spec, found := balancer.Detect(svc)
		g.Expect(found).To(Equal(c.want != ""), "%+v", c)
		if found {
			g.Expect(spec.For(svc)).To(HaveField("Name", c.want))
		}
	}
}

func TestTheReferenceShowsEachPreset(t *testing.T) {
	g := NewWithT(t)
	page, err := os.ReadFile("../../../docs/reference/balancers.md")
	g.Expect(err).NotTo(HaveOccurred())
	ports := map[uint16]string{balancer.NodePort: "node port", balancer.ProxyPort: "port 10256"}
	noneHealthy := map[bool]string{true: "uses all nodes", false: "drops"}
	timing := func(c balancer.Check) string {
		return fmt.Sprintf("%s, %s, %d, %d", c.Interval, c.Timeout, c.Unhealthy, c.Healthy)
	}
	for _, name := range balancer.Names() {
		if name == "custom" {
			continue
		}
		withLocal, err := resolve(name, service(t, "", local))
		g.Expect(err).NotTo(HaveOccurred())
		withCluster, err := resolve(name, service(t, "", ""))
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(string(page)).To(MatchRegexp("\\| `%s` \\|[^|]*\\| %s \\| %s: %s \\| %s \\|", name, timing(withLocal.Check),
			ports[withCluster.Port], timing(withCluster.Check), noneHealthy[withLocal.FailsOpen]))
		m := withLocal.Minimums()
		g.Expect(string(page)).To(ContainSubstring("| `%s` | %d | %d | %d |", name, m.PreStop, m.GracePeriod, m.MinReady))
	}
}
