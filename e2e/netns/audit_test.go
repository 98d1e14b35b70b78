//go:build linux

package netns

import "testing"

// A fault can be used up between the end of a settle step and the audit that follows. The agent's retry must then not
// count as a write of the audit.
func TestShowRetryIsNoWriteOfTheAudit(t *testing.T) {
	c := e2eNodes(t, `nodes n1
external ext
pod default/a node=n1 app=web
address n1 add 172.18.0.50/32
settle
open flow default/a -> ext:8080/udp expect ok source=node/n1
fail n1 flush count=100
apply egress.yaml
settle within=1s
-- egress.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: web}
spec:
  appliedTo: {podSelector: {matchLabels: {app: web}}}
  egressIP: 172.18.0.50
`)
	m := c.machine("n1")
	before, err := m.lastWrite()
	if err != nil {
		t.Fatal(err)
	}
	c.api.ClearFaults(m.name)
	if failures := c.Invariants().AfterSettle(); len(failures) > 0 {
		t.Error(failures)
	}
	if after, err := m.lastWrite(); err != nil || after == before {
		t.Errorf("the agent has not repeated its flush: %d writes before, %d after, error %v", before, after, err)
	}
}
