package tank_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/onsi/gomega/types"

	"towtank/tank"
)

// The policy closes three of the four endpoints.
const oneOpen = `
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}], sessionAffinity: %s}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {closed: "yes"}}, policyTypes: [Ingress]}
`

const restarted = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  replicas: 2
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: {containers: [{name: main, image: main, lifecycle: %[2]s}]}
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec: {selector: {app: %[1]s}, ports: [{port: 80}], sessionAffinity: ClientIP}
`

// A matcher that sampled one endpoint would pass for some of these seeds.
func TestNoSeedChangesTheResultOfAMatcher(t *testing.T) {
	for seed := uint64(1); seed <= 50; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			k := tank.Start(t, tank.Seed(seed)).Apply(fmt.Sprintf(oneOpen, []string{"None", "ClientIP"}[seed%2]),
				fmt.Sprintf(restarted, "abrupt", "{}"),
				fmt.Sprintf(restarted, "gentle", "{preStop: {sleep: {seconds: 3}}}"))
			k.Do("pod default/client node=n1", "pod default/open node=n2 app=web",
				"pod default/a node=n1 app=web closed=yes", "pod default/b node=n2 app=web closed=yes",
				"pod default/c node=n2 app=web closed=yes").Settle()
			web := k.Connection("default/client", "svc/default/web")
			// An error fails both To and NotTo.
			mixed := func(m types.GomegaMatcher, names string) {
				t.Helper()
				if ok, err := m.Match(web); ok || err == nil || !strings.Contains(err.Error(), names) {
					t.Errorf("got %t and %v, want an error with %q", ok, err, names)
				}
			}
			mixed(tank.BeDropped(), "at endpoint default/open")
			mixed(tank.BeAnswered(), "3 of 4 endpoints")
			mixed(tank.BeAnsweredBy("default/open"), "3 of 4 endpoints")
			if ok, err := tank.BeRejected().Match(web); ok || err != nil {
				t.Errorf("BeRejected: got %t and %v, want a plain mismatch", ok, err)
			}

			toWeb := web.Stream("every=1h")
			abrupt := k.Connection("default/client", "svc/default/abrupt").Stream("every=1h")
			gentle := k.Connection("default/client", "svc/default/gentle").Stream("every=1h")
			k.Restart("deployment", "default/abrupt").Restart("deployment", "default/gentle").Settle()
			if ok, err := tank.NeverArrive().Match(toWeb); ok || err != nil {
				t.Errorf("NeverArrive with an open endpoint: got %t and %v", ok, err)
			}
			m := tank.LoseNothing()
			if ok, err := m.Match(abrupt); ok || err != nil || !strings.Contains(m.FailureMessage(abrupt), "preStop") {
				t.Errorf("without preStop: got %t, %v and %s", ok, err, m.FailureMessage(abrupt))
			}
			if ok, err := m.Match(gentle); !ok || err != nil {
				t.Errorf("with preStop: got %v and %s", err, m.FailureMessage(gentle))
			}
		})
	}
}

func TestTryCountsEachVerdict(t *testing.T) {
	k := tank.Start(t).Apply(fmt.Sprintf(oneOpen, "None"))
	k.Do("pod default/client node=n1", "pod default/open node=n2 app=web", "pod default/a node=n1 app=web closed=yes")
	got := k.Settle().Connection("default/client", "svc/default/web", "count=40").Try().Verdicts
	if got["ok"] == 0 || got["drop"] == 0 || got["ok"]+got["drop"] != 40 {
		t.Errorf("got %v, want 40 connections, some of them ok and some dropped", got)
	}
}
