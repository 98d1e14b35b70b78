package cyclonus

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/sim"
	"towtank/sim/kube"
)

type policy = networkingv1.NetworkPolicy

// tank implements Cyclonus' kube.IKubernetes with a simulated cluster. Each write returns only after the agents have
// settled, so Cyclonus does not need to wait.
type tank struct {
	w *sim.World
	// probing serializes probes, the only calls that Cyclonus makes concurrently.
	probing sync.Mutex
	probes  int
}

// newTank creates a cluster of two nodes. The scheduler spreads Pods, so each case has traffic within a node and
// between nodes.
func newTank(o sim.Options) (*tank, error) {
	w, err := sim.New(o)
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"n1", "n2"} {
		if _, err := w.AddNode(name); err != nil {
			return nil, err
		}
	}
	k := &tank{w: w}
	return k, k.settle()
}

func (k *tank) settle() error {
	if err := k.w.Settle(30 * time.Second); err != nil {
		return err
	}
	if problems := k.w.Problems(); len(problems) > 0 {
		return errors.New(strings.Join(problems, "\n"))
	}
	return nil
}

// object is a pointer to a Kubernetes object of type T.
type object[T any] interface {
	*T
	runtime.Object
	metav1.Object
}

func get[T any, P object[T]](k *tank, kind kube.Kind, namespace, name string) (P, error) {
	o, err := k.w.Kube.Get(kind, namespace, name)
	if err != nil {
		return nil, err
	}
	return o.DeepCopyObject().(P), nil
}

func list[T any, P object[T]](k *tank, kind kube.Kind, namespace string) (items []T) {
	for _, o := range k.w.Kube.List(kind) {
		if o.(P).GetNamespace() == namespace {
			items = append(items, *o.DeepCopyObject().(P))
		}
	}
	return items
}

func write[P runtime.Object](k *tank, verb func(runtime.Object) (runtime.Object, error), o P) (P, error) {
	stored, err := verb(o)
	if err != nil {
		return o, err
	}
	return stored.DeepCopyObject().(P), k.settle()
}

func relabel[T any, P object[T]](k *tank, kind kube.Kind, namespace, name string, labels map[string]string) (P, error) {
	o, err := get[T, P](k, kind, namespace, name)
	if err != nil {
		return nil, err
	}
	o.SetLabels(labels)
	return write(k, k.w.Kube.Update, o)
}

func (k *tank) delete(kind kube.Kind, namespace, name string) error {
	if err := k.w.Kube.Delete(kind, namespace, name); err != nil {
		return err
	}
	return k.settle()
}

func (k *tank) CreateNamespace(o *corev1.Namespace) (*corev1.Namespace, error) {
	return write(k, k.w.Kube.Create, o)
}

func (k *tank) GetNamespace(name string) (*corev1.Namespace, error) {
	return get[corev1.Namespace](k, kube.KindNamespace, "", name)
}

func (k *tank) SetNamespaceLabels(name string, labels map[string]string) (*corev1.Namespace, error) {
	return relabel[corev1.Namespace](k, kube.KindNamespace, "", name, labels)
}

func (k *tank) DeleteNamespace(name string) error { return k.delete(kube.KindNamespace, "", name) }

func (k *tank) GetAllNamespaces() (*corev1.NamespaceList, error) {
	return &corev1.NamespaceList{Items: list[corev1.Namespace](k, kube.KindNamespace, "")}, nil
}

func (k *tank) CreateNetworkPolicy(o *policy) (*policy, error) { return write(k, k.w.Kube.Create, o) }

func (k *tank) UpdateNetworkPolicy(o *policy) (*policy, error) { return write(k, k.w.Kube.Update, o) }

func (k *tank) GetNetworkPoliciesInNamespace(namespace string) ([]policy, error) {
	return list[policy](k, kube.KindNetworkPolicy, namespace), nil
}

func (k *tank) DeleteNetworkPolicy(namespace, name string) error {
	return k.delete(kube.KindNetworkPolicy, namespace, name)
}

func (k *tank) DeleteAllNetworkPoliciesInNamespace(namespace string) error {
	for _, p := range list[policy](k, kube.KindNetworkPolicy, namespace) {
		if err := k.DeleteNetworkPolicy(namespace, p.Name); err != nil {
			return err
		}
	}
	return nil
}

func (k *tank) CreateService(o *corev1.Service) (*corev1.Service, error) {
	return write(k, k.w.Kube.Create, o)
}

func (k *tank) GetService(namespace, name string) (*corev1.Service, error) {
	return get[corev1.Service](k, kube.KindService, namespace, name)
}

func (k *tank) DeleteService(namespace, name string) error {
	return k.delete(kube.KindService, namespace, name)
}

func (k *tank) GetServicesInNamespace(namespace string) ([]corev1.Service, error) {
	return list[corev1.Service](k, kube.KindService, namespace), nil
}

func (k *tank) CreatePod(o *corev1.Pod) (*corev1.Pod, error) { return write(k, k.w.Kube.Create, o) }

func (k *tank) GetPod(namespace, name string) (*corev1.Pod, error) {
	return get[corev1.Pod](k, kube.KindPod, namespace, name)
}

func (k *tank) DeletePod(namespace, name string) error {
	return k.delete(kube.KindPod, namespace, name)
}

func (k *tank) SetPodLabels(namespace, name string, labels map[string]string) (*corev1.Pod, error) {
	return relabel[corev1.Pod](k, kube.KindPod, namespace, name, labels)
}

func (k *tank) GetPodsInNamespace(namespace string) ([]corev1.Pod, error) {
	return list[corev1.Pod](k, kube.KindPod, namespace), nil
}

var errTimeout, errRefused = errors.New("TIMEOUT"), errors.New("REFUSED")

// ExecuteRemoteCommand simulates "/agnhost connect HOST:PORT --timeout=… --protocol=…" in a Pod. Cyclonus treats any
// failure of the command as a blocked connection, so blocked is set in only two cases: the request was dropped before
// it arrived, or a Service that selects no Pod rejected it, as happens after a case replaces a Pod's labels. Any other
// failure is returned in err, and fails the case.
func (k *tank) ExecuteRemoteCommand(namespace, pod, _ string, command []string) (_, _ string, blocked, err error) {
	k.probing.Lock()
	defer k.probing.Unlock()
	k.probes++
	flow, err := k.flow(command)
	if err != nil {
		return "", "", nil, fmt.Errorf("%q: %w", command, err)
	}
	if flow.From, err = k.w.PodSource(namespace + "/" + pod); err != nil {
		return "", "", nil, err
	}
	r, err := k.w.Probe(flow)
	switch {
	case err != nil || r.Verdict == sim.OK:
		return "", "", nil, err
	case r.Verdict == sim.Drop && !r.Arrived:
		return "", errTimeout.Error(), errTimeout, nil
	case r.Verdict == sim.Reject && k.selectsNothing(flow.To):
		return "", errRefused.Error(), errRefused, nil
	}
	return "", "", nil, fmt.Errorf("neither answered nor dropped on its way there: %+v", r)
}

// selectsNothing reports whether a is the cluster IP of a Service that selects no Pods.
func (k *tank) selectsNothing(a netip.Addr) bool {
	for _, o := range k.w.Kube.List(kube.KindService) {
		if s := o.(*corev1.Service); s.Spec.ClusterIP == a.String() {
			return !slices.ContainsFunc(list[corev1.Pod](k, kube.KindPod, s.Namespace), func(p corev1.Pod) bool {
				return labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(p.Labels))
			})
		}
	}
	return false
}

// flow parses an agnhost connect command into a flow that has no source yet.
func (k *tank) flow(command []string) (f sim.Flow, err error) {
	if len(command) != 5 || command[1] != "connect" {
		return f, errors.New("want /agnhost connect HOST:PORT --timeout=… --protocol=…")
	}
	host, port, err := net.SplitHostPort(command[2])
	if err != nil {
		return f, err
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return f, err
	}
	protocol := strings.ToUpper(strings.TrimPrefix(command[4], "--protocol="))
	f.Port, f.Proto = uint16(n), kube.ProtocolNumber(corev1.Protocol(protocol))
	f.To, err = k.resolve(host)
	return f, err
}

// resolve returns the IP address of host. Instead of using DNS, it looks up a Service name in the API server.
func (k *tank) resolve(host string) (netip.Addr, error) {
	if service, ok := strings.CutSuffix(host, ".svc.cluster.local"); ok {
		name, namespace, _ := strings.Cut(service, ".")
		o, err := k.w.Kube.Get(kube.KindService, namespace, name)
		if err != nil {
			return netip.Addr{}, err
		}
		host = o.(*corev1.Service).Spec.ClusterIP
	}
	return netip.ParseAddr(host)
}
