package kube

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// Two clusters get the same random changes, and must have the same slices. The slow cluster never uses repackOnePod.
func TestRepackingOnePodEqualsPackingAll(t *testing.T) {
	fast := newWorld(t, "dual")
	slow := newWorld(t, "dual")
	random := rand.New(rand.NewPCG(1, 1))
	shortcuts := 0
	slow.AddObserver(func(Event) { clear(slow.index.sliceCaches) })
	for _, w := range []*world{fast, slow} {
		w.apply(`{apiVersion: v1, kind: Service, metadata: {name: app}, spec: {selector: {app: web},
  ipFamilyPolicy: RequireDualStack, trafficDistribution: PreferSameNode, ports: [{port: 80, targetPort: web}]}}`)
	}
	for step := range 1000 {
		pod := random.IntN(160)
		change := random.IntN(8)
		if step < 160 {
			pod = step
			change = 0
		}
		name := fmt.Sprint("p", pod)
		n := random.IntN(250)
		addresses := []netip.Addr{netip.MustParseAddr(fmt.Sprint("10.10.1.", n)),
			netip.MustParseAddr(fmt.Sprint("fd00::", n))}[:1+n%2]
		shortcuts += len(fast.index.sliceCaches)
		for _, w := range []*world{fast, slow} { // a change to a missing Pod fails in both
			switch change {
			case 0, 1, 2:
				_ = w.CreatePod(PodConfig{
					Namespace: "default", Name: name, Node: "n1", Labels: map[string]string{"app": "web"},
					Ports: []PodPort{{Name: "web", Port: 8080 + uint16(n/245), Protocol: corev1.ProtocolTCP}},
				})
				_ = w.SetPodIPs("default", name, addresses)
			case 3, 4:
				_ = w.SetPodReady("default", name, n%3 > 0)
			case 5:
				_ = w.SetPodTerminating("default", name, n%2 > 0)
			case 6:
				_ = w.ChangeLabels(KindPod, "default", name, map[string]string{"app": []string{"web", "db"}[n%2]}, nil)
			case 7:
				_ = w.RemovePod("default", name)
			}
		}
		if !reflect.DeepEqual(fast.slices("app"), slow.slices("app")) {
			t.Fatalf("step %d, change %d of %s: the slices differ", step, change, name)
		}
	}
	fast.equal("most steps could take the shortcut", shortcuts > 500, true)
}
