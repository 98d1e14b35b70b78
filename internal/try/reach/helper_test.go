package reach_test

import (
	"fmt"
	"testing"

	"towtank/internal/try/expect"
	"towtank/internal/try/format"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// deployment returns a Deployment with the label app=name and one container. more holds further fields of its Pod spec.
func deployment(name string, replicas int, more, ports string) string {
	return fmt.Sprintf(`---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %s}
spec:
  replicas: %d
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: {%[3]s containers: [{name: c, image: x, ports: [%s]}]}
`, name, replicas, more, ports)
}

func service(name, app, more, ports string) string {
	return fmt.Sprintf("---\napiVersion: v1\nkind: Service\nmetadata: {name: %s}\nspec: {%s selector: {app: %s}, "+
		"ports: [%s]}\n",
		name, more, app, ports)
}

// policy returns a NetworkPolicy for the Pods with the label app=name. rest holds the other fields of its spec.
func policy(name, rest string) string {
	return fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: %s},\n"+
		"  spec: {podSelector: {matchLabels: {app: %[1]s}}, %s}}\n", name, rest)
}

// app returns a policy peer that selects the label app=name.
func app(name string) string { return "{podSelector: {matchLabels: {app: " + name + "}}}" }

const toDNS = "{to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}], " +
	"ports: [{port: 53, protocol: UDP}, {port: 53}]}"

// against compares two inputs, with a file of expectations unless that is "".
func against(t testing.TB, before, after, expect string) (*format.Table, *format.Changes) {
	t.Helper()
	earlier, was := build(t, before, 1)
	p, is := build(t, after, 2)
	table, changes, err := reach.Compare(was, is, earlier, reach.Options{Plan: p, Expect: expectations(t, expect)})
	if err != nil {
		t.Fatal(err)
	}
	return table, changes
}

func expectations(t testing.TB, text string) *expect.Expectations {
	t.Helper()
	if text == "" {
		return nil
	}
	x, err := expect.Parse("needs.txt", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return x
}

func expecting(t testing.TB, manifests, expect string) *format.Table {
	t.Helper()
	p, live := build(t, manifests, 1)
	table, err := reach.Find(live, reach.Options{Plan: p, Expect: expectations(t, expect)})
	if err != nil {
		t.Fatal(err)
	}
	return table
}

func build(t testing.TB, manifests string, seed uint64) (*plan.Plan, *runner.Live) {
	t.Helper()
	p, err := plan.NewFolded(plan.Real{}, "", lang.Manifest{Name: "in.yaml", Data: []byte(manifests)})
	if err != nil {
		t.Fatalf("%v\n%.5000s", err, manifests)
	}
	live, err := reach.Build(p, seed)
	if err != nil {
		t.Fatalf("%v\n%.5000s", err, manifests)
	}
	return p, live
}

func try(t testing.TB, manifests string, seed uint64) *format.Table {
	t.Helper()
	p, live := build(t, manifests, seed)
	table, err := reach.Find(live, reach.Options{Plan: p})
	if err != nil {
		t.Fatal(err)
	}
	return table
}
