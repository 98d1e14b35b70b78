package tank

import (
	"context"
	"fmt"

	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"

	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/internal/backend"
	"towtank/internal/serve/join"
	"towtank/scenarios/lang"
)

// BesideRealNodes lets [Join] join a cluster that has nodes of its own. Pods there and in the tank do not reach each
// other.
func BesideRealNodes() Option { return func(s *setup) { s.beside = true } }

// Volumes makes [Join] add a default StorageClass, and bind PersistentVolumeClaims.
func Volumes() Option { return func(s *setup) { s.volumes = true } }

// LoadBalancers makes [Join] give an address to each Service of type LoadBalancer.
func LoadBalancers() Option { return func(s *setup) { s.balancers = true } }

// Join adds simulated nodes to the cluster of a real API server, such as envtest's, until the test ends. The tank is
// their kubelet, and stands in for a controller manager and a scheduler that do not run. The configuration needs an
// administrator's rights.
//
// Apply, Delete and Settle wait for the API server. For what other programs write, use Gomega's Eventually.
// Such a test is not deterministic, and has no scenario that replays it.
func Join(t T, config *rest.Config, options ...Option) *Tank {
	t.Helper()
	if name := backend.Requested(); name != "" {
		t.Skipf("%s is %q, but tank.Join has only simulated nodes", backend.Variable, name)
	}
	s := setupOf(options)
	config = rest.CopyConfig(config)
	config.QPS = -1 // discovery alone exceeds the default limit
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatalf("%v", err)
	}
	k := &Tank{t: t, heard: &results{}, file: lang.File{Name: fileName}, client: client}
	k.auto = s.autoSettle
	if k.crds, err = clientset.NewForConfig(config); err != nil {
		t.Fatalf("%v", err)
	}
	objects, err := dynamic.NewForConfig(config)
	if err != nil {
		t.Fatalf("%v", err)
	}
	nodes, err := join.Start(context.Background(), config, join.Options{
		Nodes: s.nodes, Settings: s.settings, Seed: s.seed, Beside: s.beside, Observer: k.heard,
		Volumes: s.volumes, LoadBalancers: s.balancers,
		Warn: func(text string) { t.Logf("tank: %s", text) },
	})
	if err != nil {
		t.Fatalf("%v", err)
	}
	t.Cleanup(func() {
		t.Helper()
		if err := nodes.Leave(); err != nil {
			t.Errorf("%v", fmt.Errorf("leaving the cluster: %w", err))
		}
	})
	k.live, k.lock = nodes.Live, nodes
	k.remote = &remote{nodes, objects,
		restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(client.Discovery()))}
	return k
}
