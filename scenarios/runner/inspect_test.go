package runner_test

import (
	"regexp"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

const behindAPolicy = `
nodes n1 n2
pod default/web node=n1 app=web
pod default/client node=n2
apply web.yaml
settle
dump n1 store
-- web.yaml --
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, sessionAffinity: ClientIP, ports: [{port: 80, targetPort: 8080}]}
`

// On real nodes, expect-clean relies on the agent's report of its units. A flow that two units share must be reported
// as installed for both.
func TestSettledAgentListsNothingAsPending(t *testing.T) {
	for _, datapath := range []string{"userspace", "kernel"} {
		t.Run(datapath, func(t *testing.T) {
			g := NewWithT(t)
			f, err := lang.Parse(datapath, []byte("option ip=dual datapath="+datapath+behindAPolicy))
			g.Expect(err).NotTo(HaveOccurred())
			var units strings.Builder
			end, err := runner.Run(f, runner.Options{Seed: 1}, &report.Text{W: &units})
			g.Expect(err).NotTo(HaveOccurred())
			g.Expect(end.Outcome).To(Equal(runner.Pass))
			g.Expect(units.String()).To(MatchRegexp(`\n +on node `))
			g.Expect(regexp.MustCompile(`\n +(pending|waiting) .*`).FindAllString(units.String(), -1)).To(BeEmpty())
		})
	}
}
