package sim

import "testing"

// One update changes both the selector and the address of an Egress. Calling Loop.About after every event must not
// affect which Pods use the address.
func TestQueryingAnAgentChangesNothing(t *testing.T) {
	w := newWorld(t, 1)
	for _, n := range []string{"n1", "n2"} {
		if _, err := w.AddNode(n); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := w.AddExternal(ExternalConfig{Name: "ext"}); err != nil {
		t.Fatal(err)
	}
	for _, ip := range []string{"172.18.0.60", "172.18.0.61"} {
		if _, err := w.Node("n2").ns.Exec("ip addr add " + ip + "/32 dev eth0"); err != nil {
			t.Fatal(err)
		}
	}
	pod(t, w, "default", "a", "n1", map[string]string{"app": "a"})
	apply := func(ip, app string) {
		t.Helper()
		text := "{apiVersion: crd.antrea.io/v1beta1, kind: Egress, metadata: {name: e}, spec: {egressIP: " + ip +
			", appliedTo: {podSelector: {matchLabels: {app: " + app + "}}}}}"
		if _, err := w.Kube.Apply([]byte(text), "egress.yaml"); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(source string) {
		t.Helper()
		settle(t, w)
		from, err := w.PodSource("default/a")
		if err != nil {
			t.Fatal(err)
		}
		if r := probe(t, w, from, "172.18.0.101", 8080); r.Verdict != OK || r.Source.String() != source {
			t.Errorf("%+v, want source %s", r, source)
		}
	}
	apply("172.18.0.60", "a")
	expect("172.18.0.60")
	apply("172.18.0.61", "b")
	for w.Step(1) > 0 {
		loopOf(w.Node("n1").agent).About("podegress/default/a")
	}
	expect("172.18.0.11")
}
