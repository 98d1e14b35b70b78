package join

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/ptr"

	"towtank/sim/kube"
)

// simulatedLabel marks the Nodes of a tank.
const simulatedLabel = "towtank.io/simulated"

// ErrRealNodes is returned for a cluster that has nodes of its own.
var ErrRealNodes = errors.New("it has real nodes, and their workloads would be scheduled to simulated ones")

// look finds out what runs in the cluster, and returns its networks as options of a scenario.
func (n *Nodes) look(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	core := n.typed.CoreV1()
	others, err := core.Nodes().List(ctx, metav1.ListOptions{LabelSelector: "!" + simulatedLabel})
	if err != nil {
		return nil, err
	}
	for _, node := range others.Items {
		if !n.o.Beside {
			return nil, fmt.Errorf("%w, such as %s", ErrRealNodes, node.Name)
		}
		if slices.Contains(n.o.Nodes, node.Name) {
			return nil, fmt.Errorf("it has a real node %s: give the simulated ones other names", node.Name)
		}
	}
	// The controller manager makes this account. Each of the two has a Lease, unless it runs without an election.
	_, noAccount := core.ServiceAccounts(metav1.NamespaceSystem).Get(ctx, "default", metav1.GetOptions{})
	n.StandsIn = kube.Following{Now: time.Now, Scheduler: !n.leads(ctx, "kube-scheduler"),
		Controllers: noAccount != nil && !n.leads(ctx, "kube-controller-manager")}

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

func (n *Nodes) leads(ctx context.Context, program string) bool {
	_, err := n.typed.CoordinationV1().Leases(metav1.NamespaceSystem).Get(ctx, program, metav1.GetOptions{})
	return err == nil
}

// serviceNetworks are those of the first ServiceCIDR. Before Kubernetes 1.33 there is none, and the 256 addresses
// around the API server's have to do: Services outside them work as well.
func (n *Nodes) serviceNetworks(ctx context.Context) ([]string, error) {
	first, err := n.typed.NetworkingV1().ServiceCIDRs().Get(ctx, "kubernetes", metav1.GetOptions{})
	if err == nil {
		return first.Spec.CIDRs, nil
	}
	service, err := n.typed.CoreV1().Services(metav1.NamespaceDefault).Get(ctx, "kubernetes", metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	a, err := netip.ParseAddr(service.Spec.ClusterIP)
	return []string{netip.PrefixFrom(a, a.BitLen()-8).Masked().String()}, err
}

// registered waits until the API server has all nodes, and they take Pods.
func (n *Nodes) registered(ctx context.Context) error {
	missing := ""
	err := wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, time.Minute, true,
		func(context.Context) (bool, error) {
			n.mu.Lock()
			defer n.mu.Unlock()
			for _, missing = range n.o.Nodes {
				if p := n.pairs[name{kube.KindNode, missing}]; p == nil || p.real == nil || p.dirty || p.busy {
					return false, nil
				}
			}
			return true, nil
		})
	if err != nil {
		return fmt.Errorf("node %s was not registered: %w", missing, err)
	}
	return nil
}

// heartbeats does what kubelets do from time to time: it renews their Leases, and reports Events.
func (n *Nodes) heartbeats(ctx context.Context) {
	const leaseEvery = 10 // seconds
	reported := 0
	for second := 0; ; second++ {
		n.mu.Lock()
		events := n.world.Kube.AllEvents()
		var up []string
		for _, node := range n.world.Nodes() {
			if second%leaseEvery == 0 && node.Up() && !n.StandsIn.Controllers {
				up = append(up, node.Name())
				_ = n.world.Kube.SetNodeReady(node.Name(), true) // it was taken for dead while the API server was away
			}
		}
		n.mu.Unlock()
		for _, node := range up {
			n.renew(ctx, node)
		}
		for reported = min(reported, len(events)); reported < len(events); reported++ {
			n.report(ctx, &events[reported])
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}
}

func (n *Nodes) renew(ctx context.Context, node string) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	leases, now := n.typed.CoordinationV1().Leases(corev1.NamespaceNodeLease), metav1.NowMicro()
	patch := fmt.Appendf(nil, `{"spec":{"renewTime":%q}}`, now.Format(metav1.RFC3339Micro))
	_, err := leases.Patch(ctx, node, types.MergePatchType, patch, metav1.PatchOptions{})
	if apierrors.IsNotFound(err) {
		_, _ = leases.Create(ctx, &coordinationv1.Lease{ // or the next time
			ObjectMeta: metav1.ObjectMeta{Name: node},
			Spec: coordinationv1.LeaseSpec{HolderIdentity: &node, LeaseDurationSeconds: ptr.To[int32](40),
				RenewTime: &now},
		}, metav1.CreateOptions{})
	}
}

// report writes an Event, or loses it, as Kubernetes' own recorder would.
func (n *Nodes) report(ctx context.Context, e *kube.RecordedEvent) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	about := corev1.ObjectReference{APIVersion: e.Kind.APIVersion(), Kind: string(e.Kind), Namespace: e.Namespace,
		Name: e.Name}
	n.mu.Lock()
	if p := n.pairs[name{e.Kind, kube.Key(e.Kind, e.Namespace, e.Name)}]; p != nil && p.real != nil {
		about.UID = p.real.GetUID()
	}
	n.mu.Unlock()
	namespace := e.Namespace
	if namespace == "" {
		namespace = metav1.NamespaceDefault
	}
	_, _ = n.typed.CoreV1().Events(namespace).Create(ctx, &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{GenerateName: e.Name + "."}, InvolvedObject: about, Type: e.Type,
		Reason:  e.Reason,
		Message: e.Message, Source: corev1.EventSource{Component: e.Source}, Count: 1,
		FirstTimestamp: metav1.NewTime(e.First), LastTimestamp: metav1.NewTime(e.First),
	}, metav1.CreateOptions{})
}

// Stop ends the tank, and leaves its objects in the cluster: that is about to end, too.
func (n *Nodes) Stop() {
	n.stop()
	n.pushes.ShutDown()
	_ = n.kubelet.Close() // nobody listens then, whatever it says
	n.running.Wait()
}

// Leave ends the tank, and deletes what it has made: its Nodes, and the Pods and EndpointSlices of its controllers.
func (n *Nodes) Leave() error {
	n.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), 3*requestLimit)
	defer cancel()
	var all sync.WaitGroup
	slots, failed := make(chan struct{}, writers), make(chan error, 1)
	for at, p := range n.pairs {
		if !p.made || p.real == nil {
			continue
		}
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			if at.kind == kube.KindNode { // it has one only beside a controller manager
				_ = n.typed.CoordinationV1().Leases(corev1.NamespaceNodeLease).Delete(ctx, at.key,
					metav1.DeleteOptions{})
			}
			if err := remove(ctx, n.served[at.kind], p.real); err != nil {
				select {
				case failed <- fmt.Errorf("deleting %s %s: %w", at.kind, at.key, err):
				default: // one says it
				}
			}
		})
	}
	all.Wait()
	close(failed)
	return <-failed
}
