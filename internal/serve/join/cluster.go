package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// simulatedLabel is the label on simulated Nodes. In a cluster with real workloads, it is also the key of the taint on
// simulated Nodes.
const simulatedLabel = "towtank.io/simulated"

// ErrRealNodes is wrapped by the error of Start if the cluster has real nodes and Options.Beside is not set.
var ErrRealNodes = errors.New("it has real nodes, and their workloads would be scheduled to simulated ones")

// inspectCluster reads from the real API server what the simulator must know about the cluster. It returns the
// cluster's IP families and Service CIDRs as simulator settings, such as "ip=dual".
//
// It also records in n.StandsIn whether the simulator must provide the scheduler and the controllers, and in n.cluster
// whether the cluster may have real nodes. It returns an error if real nodes conflict with n.options.
func (n *Nodes) inspectCluster(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	core := n.typedClient.CoreV1()
	others, err := core.Nodes().List(ctx, metav1.ListOptions{LabelSelector: "!" + simulatedLabel})
	if err != nil {
		return nil, err
	}
	for _, node := range others.Items {
		if !n.options.Beside {
			return nil, fmt.Errorf("%w, such as %s", ErrRealNodes, node.Name)
		}
		if slices.Contains(n.options.Nodes, node.Name) {
			return nil, fmt.Errorf("it has a real node %s: give the simulated ones other names", node.Name)
		}
	}
	// The controller manager and the scheduler each have a Lease, unless they run without leader election. The
	// controller manager also reveals itself by creating this ServiceAccount.
	_, err = core.ServiceAccounts(metav1.NamespaceSystem).Get(ctx, "default", metav1.GetOptions{})
	account, errAccount := exists(err)
	manager, errManager := n.hasLeaderLease(ctx, "kube-controller-manager")
	scheduler, errScheduler := n.hasLeaderLease(ctx, "kube-scheduler")
	if err := cmp.Or(errAccount, errManager, errScheduler); err != nil {
		return nil, err
	}
	n.StandsIn = kube.Following{Now: time.Now, Scheduler: !scheduler, Controllers: !account && !manager,
		Schedules: n.shouldSchedule, Holds: n.shouldHoldPod}
	switch {
	case n.options.Beside && !n.options.OwnsControlPlane:
		// A cluster that was scaled to zero will have real nodes again.
		n.cluster = sharedCluster
	case !n.options.OwnsControlPlane:
		n.cluster = borrowedCluster
	}
	if n.cluster == sharedCluster && (n.options.Volumes || n.options.LoadBalancers) {
		return nil, errors.New("it has real nodes, whose workloads must not get simulated volumes or load balancers")
	}

	networks, err := n.serviceNetworks(ctx)
	if err != nil {
		return nil, err
	}
	ip := "v4"
	if len(networks) > 1 {
		ip = "dual"
	} else if strings.Contains(networks[0], ":") {
		ip = "v6"
	}
	return []string{"ip=" + ip, "serviceCIDR=" + strings.Join(networks, ",")}, nil
}

// serviceNetworks returns the CIDRs of the default ServiceCIDR object. Before Kubernetes 1.33 that object does not
// exist, and the result is the block of 256 addresses around the API server's ClusterIP. Services outside this block
// still work.
func (n *Nodes) serviceNetworks(ctx context.Context) ([]string, error) {
	first, err := n.typedClient.NetworkingV1().ServiceCIDRs().Get(ctx, "kubernetes", metav1.GetOptions{})
	if err == nil {
		return first.Spec.CIDRs, nil
	}
	service, err := n.typedClient.CoreV1().Services(metav1.NamespaceDefault).Get(ctx, "kubernetes", metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	a, err := netip.ParseAddr(service.Spec.ClusterIP)
	return []string{netip.PrefixFrom(a, a.BitLen()-8).Masked().String()}, err
}

// waitForNodes waits, for up to a minute, until every simulated Node exists in the API server and has no unwritten
// changes.
func (n *Nodes) waitForNodes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, node := range n.options.Nodes {
		err := n.await(ctx, func() bool {
			p := n.pairs[objectID{kube.KindNode, node}]
			return p != nil && p.real != nil && p.state == inSync
		})
		if err != nil {
			return fmt.Errorf("node %s was not registered: %w", node, err)
		}
	}
	return nil
}

// Stop stops the simulator and its goroutines, but leaves its objects in the API server. Use it instead of Leave if the
// cluster is about to be shut down too.
func (n *Nodes) Stop() {
	n.stop()
	n.pushQueue.ShutDown()
	_ = n.kubeletListener.Close() // the listener is closed even if this fails
	n.running.Wait()
	n.addons.Wait()
}

// Leave stops the simulator, and deletes the objects that the simulator created in the real API server. These are its
// Nodes and Leases, and the objects of its built-in controllers, such as Pods and EndpointSlices. Leave then undoes the
// changes of package addons, such as disabled webhooks.
func (n *Nodes) Leave() error {
	n.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), 3*requestTimeout)
	defer cancel()
	var all sync.WaitGroup
	slots := make(chan struct{}, pushWorkers)
	failed := make(chan error, 1)
	defer n.releaseLease(ctx, metav1.NamespaceSystem, tankLease)
	n.mu.Lock() // an exec may still be under way
	defer n.mu.Unlock()
	for id, p := range n.pairs {
		if p.creator != simulator || p.real == nil {
			continue
		}
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			if id.kind == kube.KindNode { // a Node has a Lease only if a controller manager runs
				n.releaseLease(ctx, corev1.NamespaceNodeLease, id.key)
			}
			if err := forceDelete(ctx, n.clientByKind[id.kind], p.real); err != nil {
				select {
				case failed <- fmt.Errorf("deleting %s %s: %w", id.kind, id.key, err):
				default: // the first error is enough
				}
			}
		})
	}
	all.Wait()
	close(failed)
	// A restored webhook would reject the deletions above, because its server does not run.
	restoring, cancel := context.WithTimeout(context.Background(), 3*requestTimeout)
	defer cancel()
	return errors.Join(<-failed, n.addons.Undo(restoring))
}
