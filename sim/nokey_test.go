package sim

import (
	"slices"
	"testing"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/sim/kube"
)

// In a new cluster, agents have no gossip key until the controller's Pod has created one, and that Pod needs a network.
// Until then, each agent treats all nodes but itself as alive. Pods must start, and no pool address may be on two
// nodes.
func TestPodsStartBeforeThereIsAKey(t *testing.T) {
	t.Run("a pool of two nodes", func(t *testing.T) { startWithoutKey(t, true, "n1", "n2") })
	t.Run("a pool of one node", func(t *testing.T) { startWithoutKey(t, true, "n1") })
	t.Run("a pool of one node that takes no address", func(t *testing.T) { startWithoutKey(t, false, "n1") })
}

func startWithoutKey(t *testing.T, room bool, pool ...string) {
	t.Helper()
	w := newWorld(t, 1)
	w.opts.NetworkPolicy = config.PolicyOff
	all := []string{"n1", "n2"}
	tell := w.members.Tell
	w.members.Tell = func(node string, e boundary.MembersEvent) {
		if e.Joined {
			e.Alive = slices.DeleteFunc(slices.Clone(all), func(n string) bool { return n == node })
		}
		tell(node, e)
	}
	for _, n := range all {
		if _, err := w.AddNode(n); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range pool {
		if err := w.Kube.ChangeLabels("Node", "", n, map[string]string{"egress": "yes"}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if !room {
		full := map[string]string{"node.antrea.io/max-egress-ips": "0"}
		if err := w.Kube.ChangeAnnotations("Node", "", "n1", full, nil); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := w.AddExternal(ExternalConfig{Name: "ext"}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Kube.Apply([]byte(egressYAML), "egress.yaml"); err != nil {
		t.Fatal(err)
	}
	const policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, " +
		"metadata: {name: all}, spec: {podSelector: {}}}"
	if _, err := w.Kube.Apply([]byte(policy), "policy.yaml"); err != nil {
		t.Fatal(err)
	}
	pod(t, w, "default", "client", "n1", map[string]string{"app": "web"})
	pod(t, w, "default", "controller", "n1", nil)
	settle(t, w)
	holders := func() (names []string) {
		for _, n := range w.Nodes() {
			if n.ns.HasAddress(mustAddr("172.18.0.50")) {
				names = append(names, n.name)
			}
		}
		return names
	}
	expect := func(pod string, want Verdict, source string) {
		t.Helper()
		from, err := w.PodSource("default/" + pod)
		if err != nil {
			t.Fatal(err)
		}
		r := probe(t, w, from, "172.18.0.101", 8080)
		if r.Verdict != want || (want == OK && r.Source.String() != source) {
			t.Errorf("%s: %+v, want %s source=%s", pod, r, want, source)
		}
	}
	if h := holders(); len(h) > 0 {
		t.Errorf("without a key the Egress IP is on %v", h)
	}
	expect("controller", OK, "172.18.0.11")
	expect("client", Drop, "") // not with the address of its node

	w.members.Tell = tell
	for _, n := range all {
		tell(n, boundary.MembersEvent{Alive: all, Joined: true})
	}
	settle(t, w)
	if !room {
		expect("client", OK, "172.18.0.11")
		return
	}
	if h := holders(); len(h) != 1 {
		t.Errorf("with a key the Egress IP is on %v", h)
	}
	expect("client", OK, "172.18.0.50")
	if events := w.Kube.Events(kube.KindNetworkPolicy, "default", "all"); len(events) != 1 {
		t.Errorf("one node says that a NetworkPolicy has no effect, once there is a key: %v", events)
	}
}
