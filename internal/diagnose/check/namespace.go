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

	"towtank/internal/remote"
	"towtank/lib/cleanup"
)

// These are the names, the label key and the port of the temporary Kubernetes objects that towtank check creates.
const (
	namespacePrefix = "towtank-check-" // of the test Namespace's name
	// labels the test Pods, and the Namespace with the Unix time at which the run ends
	labelKey    = "towtank-check"
	serviceName = "peers"
	peerPort    = 8080 // where the peers on the Pod network listen, for TCP and UDP
)

// cluster is the cluster under test.
type cluster struct {
	*remote.Cluster
	// startPeer starts the peer in a Pod, and also returns the MTU of the Pod's interface. Tests replace it.
	startPeer func(namespace, pod string) (dialer, int, error)
	// connectFromHere opens and closes a TCP connection from the machine that runs the check. Tests replace it.
	connectFromHere func(context.Context, netip.AddrPort) error
}

// testNamespace is the temporary Namespace that holds the test Pods and the test Service of one run.
type testNamespace struct {
	*cluster
	name              string
	timeouts          timeouts
	end               time.Time // of the run
	service           *corev1.Service
	serviceLabels     map[string]string
	unregisterCleanup func() // cancels the removal on a signal

	mu            sync.Mutex
	createdEgress bool // a temporary Egress may exist
	removed       bool
}

// newTestNamespace creates the test Namespace and the Service for its Pods. It first deletes stale Namespaces that
// killed runs of towtank check left behind. The deadline is the time at which the current run must end.
func (c *cluster) newTestNamespace(ctx context.Context, limits timeouts, deadline time.Time,
	serviceLabels map[string]string) (*testNamespace, error) {
	c.removeStaleNamespaces(ctx)
	name := fmt.Sprintf("%s%d-%d", namespacePrefix, os.Getpid(), time.Now().Unix()%100000)
	s := &testNamespace{cluster: c, name: name, serviceLabels: serviceLabels}
	s.timeouts = limits
	s.end = deadline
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
	s.mu.Lock() // makes the cleanup on a signal wait until the objects exist
	defer s.mu.Unlock()
	if s.removed {
		return cleanup.ErrEnding
	}
	labels := map[string]string{labelKey: strconv.FormatInt(s.end.Unix(), 10)}
	if err := s.NewNamespace(ctx, s.name, labels); err != nil {
		return err
	}
	svc := &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: serviceName, Labels: s.serviceLabels},
		Spec: corev1.ServiceSpec{
			Type:           corev1.ServiceTypeNodePort,
			IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack),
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

// These are the time limits for deleting the temporary Namespaces of towtank check.
const (
	removeTimeout = 10 * time.Second
	staleAfter    = 10 * time.Minute // how long after the end of its run a Namespace counts as abandoned
)

// remove deletes the temporary Egress, if any, and the test Namespace. It does not wait until they are gone. Calls
// after the first do nothing.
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
		err := s.CRD.Egresses().Delete(ctx, s.name, metav1.DeleteOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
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
		return // creating the test Namespace will report the problem
	}
	for i := range list.Items {
		ns := &list.Items[i]
		end := ns.CreationTimestamp.Time
		if seconds, err := strconv.ParseInt(ns.Labels[labelKey], 10, 64); err == nil {
			end = time.Unix(seconds, 0)
		}
		if ns.DeletionTimestamp == nil && time.Since(end) > staleAfter {
			_ = c.CRD.Egresses().Delete(ctx, ns.Name, metav1.DeleteOptions{})             // usually absent
			_ = c.Kube.CoreV1().Namespaces().Delete(ctx, ns.Name, metav1.DeleteOptions{}) // the next run retries
		}
	}
}

// parseAddrs parses a list of IP addresses, and skips invalid entries.
func parseAddrs(list []string) (out []netip.Addr) {
	for _, s := range list {
		if ip, err := netip.ParseAddr(s); err == nil { // skips the ClusterIP "None"
			out = append(out, ip)
		}
	}
	return out
}
