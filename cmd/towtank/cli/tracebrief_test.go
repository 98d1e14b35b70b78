package cli_test

import (
	"strings"
	"testing"
)

// The ends are named as try prints them.
func TestBriefTraceBetweenWorkloads(t *testing.T) {
	const manifests = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {
  selector: {matchLabels: {app: web}},
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: web}]}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: shop}, spec: {
  selector: {matchLabels: {app: db}},
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: db}]}}}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: shop},
  spec: {podSelector: {}}}
`
	_, full, _ := call(manifests, "trace", "-", "shop/web", "shop/db:5432")
	code, brief, errs := call(manifests, "trace", "--brief", "-", "shop/web", "shop/db:5432")
	if code != 0 || !strings.Contains(brief, "✗ dropped in") || !strings.Contains(brief, "Policy shop/closed") ||
		4*strings.Count(brief, "\n") > strings.Count(full, "\n") {
		t.Errorf("status %d: %s%s\nwithout --brief:\n%s", code, errs, brief, full)
	}
}
