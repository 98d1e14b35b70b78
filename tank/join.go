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
	"towtank/internal/serve/join"
	"towtank/scenarios/lang"
	"towtank/scenarios/spec/backend"
)

// BesideRealNodes allows [Join] to join a cluster that already has real nodes. Real and simulated Pods cannot reach
// each other.
func BesideRealNodes() Option { return func(s *startConfig) { s.besideRealNodes = true } }

// Volumes makes [Join] create a default StorageClass, and bind PersistentVolumeClaims to volumes that store nothing.
func Volumes() Option { return func(s *startConfig) { s.volumes = true } }

// LoadBalancers makes [Join] assign addresses to Services of type LoadBalancer, as a cloud provider would.
func LoadBalancers() Option { return func(s *startConfig) { s.loadBalancers = true } }

// Join adds simulated nodes to a real API server, such as that of envtest, and removes them when the test ends. It
// simulates their kubelets. If no controller manager or scheduler is running, it also creates and schedules the Pods of
// workloads. The config must have administrator rights.
//
// [Tank.Apply], [Tank.Delete], [Tank.Do] and [Tank.Settle] return when the simulated nodes have seen the change. Apply
// uses server-side apply. To wait for changes by other programs, such as your operator, use Gomega's Eventually. If the
// test uses Egresses or address pools, first apply [towtank/deploy.CRDs].
//
// The cluster runs in real time, so the test is not deterministic and cannot be replayed as a scenario. Join skips the
// test if TOWTANK_BACKEND names a real backend.
func Join(t T, config *rest.Config, options ...Option) *Tank {
	t.Helper()
	if name := backend.Requested(); name != "" {
		t.Skipf("%s is %q, but tank.Join has only simulated nodes", backend.Variable, name)
	}
	s := applyOptions(t, options)
	config = rest.CopyConfig(config)
	config.QPS = -1 // discovery alone exceeds the default limit
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatalf("%v", err)
	}
	k := &Tank{t: t, results: &resultCollector{}, file: lang.File{Name: fileName}, client: client}
	k.auto = s.autoSettle
	k.declinesProxyAll = s.declinesProxyAll
	if k.crds, err = clientset.NewForConfig(config); err != nil {
		t.Fatalf("%v", err)
	}
	objects, err := dynamic.NewForConfig(config)
	if err != nil {
		t.Fatalf("%v", err)
	}
	nodes, err := join.Start(context.Background(), config, join.Options{
		Nodes: s.nodes, Settings: s.settings, Seed: s.seed, Beside: s.besideRealNodes, Observer: k.results,
		Volumes: s.volumes, LoadBalancers: s.loadBalancers,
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
	k.live = nodes.Live
	k.lock = nodes
	k.followSubjects()
	t.Cleanup(func() { // before the nodes leave
		t.Helper()
		if t.Failed() {
			return
		}
		if failures := k.judgeCalls(); failures != "" {
			t.Errorf("at the end of the test:\n%s", failures)
		}
	})
	k.remote = &remoteAPI{nodes, objects,
		restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(client.Discovery()))}
	return k
}
