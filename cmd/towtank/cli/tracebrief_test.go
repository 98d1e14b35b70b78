package cli_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The source and the destination may be named as try prints them.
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
	_, full, _ := call(t, manifests, "trace", "-", "shop/web", "shop/db:5432")
	code, brief, errs := call(t, manifests, "trace", "--brief", "-", "shop/web", "shop/db:5432")
	if code != 0 || !strings.Contains(brief, "✗ dropped in") || !strings.Contains(brief, "Policy shop/closed") ||
		4*strings.Count(brief, "\n") > strings.Count(full, "\n") {
		t.Errorf("status %d: %s%s\nwithout --brief:\n%s", code, errs, brief, full)
	}
}

// The frame for a node without power is flooded, and n3 ignores it.
func TestBriefTraceBlamesNoBystander(t *testing.T) {
	const scenario = `nodes n1 n2 n3
pod default/a node=n1
pod default/b node=n2
settle
probe default/a -> default/b expect ok
node-down n2
`
	file := filepath.Join(t.TempDir(), "down.scenario")
	if err := os.WriteFile(file, []byte(scenario), 0o644); err != nil {
		t.Fatal(err)
	}
	_, brief, errs := call(t, "", "trace", "--brief", file, "default/a", "default/b")
	if !strings.Contains(brief, "✗ dropped in n1 -> n2") || strings.Contains(brief, "n3") {
		t.Errorf("found:\n%s%s", errs, brief)
	}
}
