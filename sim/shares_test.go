package sim

import (
	"maps"
	"slices"
	"testing"

	"towtank/sim/packet"
)

// A Pod's connections are spread evenly, even where the switch's hashing would give some endpoints twice as many: 9
// endpoints in one group, and 27 in two parts. Branches returns each endpoint once, although some have several buckets.
func TestEndpointsGetEvenShares(t *testing.T) {
	w := newWorld(t, 1, "n1")
	pod(t, w, "default", "a", "n1", nil)
	if _, err := w.Kube.Apply([]byte(`{apiVersion: v1, kind: Service, metadata: {name: web, namespace: default},
  spec: {clusterIP: 10.96.0.9, ports: [{port: 80, targetPort: 8080}]}}`), "web.yaml"); err != nil {
		t.Fatal(err)
	}
	for _, n := range []int{9, 27} {
		if err := w.SetEndpoints("default", "web", n, w.Nodes()); err != nil {
			t.Fatal(err)
		}
		settle(t, w)
		a, err := w.PodSource("default/a")
		if err != nil {
			t.Fatal(err)
		}
		shares := map[string]int{}
		for range 300 * n {
			shares[probe(t, w, a, "10.96.0.9", 80).Backend]++
		}
		all := slices.Collect(maps.Values(shares))
		if least, most := slices.Min(all), slices.Max(all); len(all) != n || 2*most > 3*least {
			t.Errorf("%d of %d endpoints got connections, from %d to %d", len(all), n, least, most)
		}
		branches, err := w.Branches(Flow{From: a, To: mustAddr("10.96.0.9"), Port: 80, Proto: packet.ProtoTCP})
		for _, b := range branches {
			delete(shares, b.Backend)
		}
		if err != nil || len(branches) != n || len(shares) > 0 {
			t.Errorf("%d branches for %d endpoints, none to %v: %v", len(branches), n, shares, err)
		}
	}
}
