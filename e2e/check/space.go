package check

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"towtank/e2e/cleanup"
	"towtank/e2e/remote"
)

// Names in a Namespace of ours.
const (
	namespacePrefix = "towtank-check-" // of the Namespace
	labelKey        = "towtank-check"  // of everything; on the Namespace, its value is the Unix time at which the run ends
	serviceName     = "peers"
	peerPort        = 8080 // of a peer in a Pod, for TCP and UDP
)

// cluster is the cluster that is looked at.
type cluster struct {
	*remote.Cluster
	// startPeer starts the peer in a Pod, and returns the MTU of the Pod's link with it.
	startPeer func(namespace, pod string) (dialer, int, error)
}

// testNamespace is a Namespace of a run.
type testNamespace struct {
	*cluster
	name              string
	timeouts          timeouts
	end               time.Time // of the run
	service           *corev1.Service
	unregisterCleanup func() // no signal has to remove it any more

	mu            sync.Mutex
	createdEgress bool // there may be an Egress of ours
	removed       bool
}

// newTestNamespace makes a Namespace, and the Service of the Pods in it. One that a killed run left is removed.
func (c *cluster) newTestNamespace(ctx context.Context, limits timeouts, end time.Time) (*testNamespace, error) {
	c.removeStaleNamespaces(ctx)
	s := &testNamespace{cluster: c, name: fmt.Sprintf("%s%d-%d", namespacePrefix, os.Getpid(), time.Now().Unix()%100000)}
	s.timeouts = limits
	s.end = end
	var err error
	if s.unregisterCleanup, err = cleanup.OnSignal(s.remove); err != nil {
		return nil, err
	}
	if err := s.create(ctx); err != nil {
		s.remove()
		return nil, err
	}
	return s, nil
}

func (s *testNamespace) create(ctx context.Context) error {
	s.mu.Lock() // a signal waits for what is under way, and removes it
	defer s.mu.Unlock()
	if s.removed {
		return cleanup.ErrEnding
	}
	if err := s.NewNamespace(ctx, s.name, map[string]string{labelKey: strconv.FormatInt(s.end.Unix(), 10)}); err != nil {
		return err
	}
	svc := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: serviceName},
		Spec: corev1.ServiceSpec{
			Type:           corev1.ServiceTypeNodePort,
			IPFamilyPolicy: ptr.To(corev1.IPFamilyPolicyPreferDualStack),
			Selector:       map[string]string{labelKey: serviceName},
			Ports: []corev1.ServicePort{
				{Name: "tcp", Protocol: corev1.ProtocolTCP, Port: peerPort, TargetPort: intstr.FromInt32(peerPort)},
				{Name: "udp", Protocol: corev1.ProtocolUDP, Port: peerPort, TargetPort: intstr.FromInt32(peerPort)},
			},
		},
	}
	var err error
	s.service, err = s.Kube.CoreV1().Services(s.name).Create(ctx, svc, metav1.CreateOptions{})
	return err
}

// Times of what is removed.
const (
	removeTimeout = 10 * time.Second
	staleAfter    = 10 * time.Minute // after the end of a run
)

// remove asks for the end of the Namespace, which the cluster then carries out, and of an Egress.
func (s *testNamespace) remove() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.removed {
		return
	}
	s.removed = true
	ctx, cancel := context.WithTimeout(context.Background(), removeTimeout)
	defer cancel()
	if s.createdEgress {
		if err := s.CRD.Egresses().Delete(ctx, s.name, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
			fmt.Fprintf(os.Stderr, "the Egress %s stays: %v\n", s.name, err)
		}
	}
	if err := s.Kube.CoreV1().Namespaces().Delete(ctx, s.name, metav1.DeleteOptions{}); err != nil {
		fmt.Fprintf(os.Stderr, "the Namespace %s stays: %v\n", s.name, err)
	}
	if s.unregisterCleanup != nil {
		s.unregisterCleanup()
	}
}

func (c *cluster) removeStaleNamespaces(ctx context.Context) {
	list, err := c.Kube.CoreV1().Namespaces().List(ctx, metav1.ListOptions{LabelSelector: labelKey})
	if err != nil {
		return // creating ours will say it
	}
	for i := range list.Items {
		ns := &list.Items[i]
		end := ns.CreationTimestamp.Time
		if seconds, err := strconv.ParseInt(ns.Labels[labelKey], 10, 64); err == nil {
			end = time.Unix(seconds, 0)
		}
		if ns.DeletionTimestamp == nil && time.Since(end) > staleAfter {
			_ = c.CRD.Egresses().Delete(ctx, ns.Name, metav1.DeleteOptions{})             // most have none
			_ = c.Kube.CoreV1().Namespaces().Delete(ctx, ns.Name, metav1.DeleteOptions{}) // or the next run
		}
	}
}

// parseAddrs are the ClusterIPs of a Service.
func parseAddrs(list []string) (out []netip.Addr) {
	for _, s := range list {
		if ip, err := netip.ParseAddr(s); err == nil { // None has no address
			out = append(out, ip)
		}
	}
	return out
}
