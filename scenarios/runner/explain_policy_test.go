package runner_test

import (
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// In underPolicies, the comment below a step is its expected Step.Why.
const underPolicies = `
nodes n1 n2
external ext
pod default/web node=n1 app=web
pod default/job node=n1 app=job
pod default/db node=n2 app=db serve=8080/tcp,9090/tcp
apply policies.yaml
settle
probe default/job -> default/db
# NetworkPolicy default/db denies ingress from Pod default/job to Pod default/db on 8080/TCP: spec.ingress[1] allows
# only 80/TCP; spec.ingress[0] allows only Pods with app=web in namespace default
probe default/web -> default/db/icmp
# NetworkPolicy default/db denies ingress from Pod default/web to Pod default/db by ICMP: spec.ingress[0] allows only
# 8080/TCP; spec.ingress[1] allows only Pods with app=job in namespace default on 80/TCP
trace default/job -> ext
# ClusterNetworkPolicy inside (Admin, priority 7) denies egress from Pod default/job to 172.18.0.101 on 8080/TCP:
# spec.egress[0] ("hosts") is a Deny for 172.18.0.0/16; an Accept or a Pass before it would have to match
probe default/web -> svc/default/db expect drop
# no policy isolates Pod default/web for egress; and NetworkPolicy default/db allows ingress from Pod default/web to Pod
# default/db on 8080/TCP: spec.ingress[0] is for Pods with app=web in namespace default on 8080/TCP
patch networkpolicy default/db {"spec":{"ingress":[{"ports":[{"port":80}]}]}}
settle
probe default/web -> svc/default/db
# NetworkPolicy default/db denies ingress from Pod default/web to Pod default/db on 8080/TCP: spec.ingress[0] allows
# only 80/TCP. Policies see the Pod's port 8080, not the Service's 80
patch networkpolicy default/db {"spec":{"ingress":null}}
settle
probe ext -> nodeport/n1/default/db
# NetworkPolicy default/db denies ingress from 10.10.1.1 (node n1) to Pod default/db on 8080/TCP: there is no ingress
# rule. On its way to n2 the source 172.18.0.101 became 10.10.1.1
watch n2 hold networkpolicy
delete networkpolicy default/db
settle
probe node/n1 -> default/db
# policies of n2 deny ingress 10.10.1.1 -> 10.10.2.2:8080/TCP, and those in the API do not: the node lags behind
` + policies

const policies = `-- policies.yaml --
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {type: NodePort, selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
  - {from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 8080}]}
  - {from: [{podSelector: {matchLabels: {app: job}}}], ports: [{port: 80}]}
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: inside}
spec:
  tier: Admin
  priority: 7
  subject: {pods: {podSelector: {matchLabels: {app: job}}}}
  egress: [{name: hosts, action: Deny, to: [{networks: [172.18.0.0/16]}]}]
`

const underAudit = `
option networkPolicy=audit
nodes n1
external ext
pod default/job node=n1 app=job
apply policies.yaml
settle
probe default/job -> ext expect drop
# networkPolicy is audit, or else: ClusterNetworkPolicy inside (Admin, priority 7) denies egress from Pod default/job to
# 172.18.0.101 on 8080/TCP: spec.egress[0] ("hosts") is a Deny for 172.18.0.0/16; an Accept or a Pass before it would
# have to match
` + policies

func TestWhyPoliciesDropOrPass(t *testing.T) {
	for _, text := range []string{underPolicies, underAudit} {
		f, err := lang.Parse("why.scenario", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		var got stepRecorder
		if _, err := runner.Run(f, runner.Options{Seed: 1, NoEnd: true}, &got); err != nil {
			t.Fatal(err)
		}
		lines := strings.Split(text, "\n")
		for _, s := range got.steps {
			var want []string
			for i := s.Line; strings.HasPrefix(lines[i], "# "); i++ {
				want = append(want, lines[i][2:])
			}
			if want := strings.Join(want, " "); s.Why != want {
				t.Errorf("line %d, %s:\nfound %s (%s)\nwant  %s", s.Line, s.Text, s.Why, s.Got, want)
			}
		}
	}
}
