package kube

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// NodeConfig describes a node to create.
type NodeConfig struct {
	Name string
	// IPs are the internal addresses of the node, and PodCIDRs are its Pod networks. Both list the cluster's primary
	// family first.
	IPs      []netip.Addr
	PodCIDRs []netip.Prefix
	// Labels are set in addition to those that a kubelet sets, such as kubernetes.io/hostname.
	Labels map[string]string
}

// CreateNode creates a node that is ready.
func (c *Cluster) CreateNode(n NodeConfig) error {
	defer c.finishWrite()
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: n.Name, Labels: map[string]string{
		corev1.LabelHostname: n.Name, corev1.LabelOSStable: "linux", corev1.LabelArchStable: "amd64",
		"beta.kubernetes.io/os": "linux", "beta.kubernetes.io/arch": "amd64",
	}}}
	maps.Copy(node.Labels, n.Labels)
	for i, p := range n.PodCIDRs {
		if i == 0 {
			node.Spec.PodCIDR = p.String()
		}
		node.Spec.PodCIDRs = append(node.Spec.PodCIDRs, p.String())
	}
	node.Status.Addresses = nodeAddresses(n.Name, n.IPs)
	setReadyCondition(node, kubeletReady, c.now())
	_, err := c.create(kindByName[KindNode], node)
	return err
}

func nodeAddresses(name string, ips []netip.Addr) []corev1.NodeAddress {
	var out []corev1.NodeAddress
	for _, ip := range ips {
		out = append(out, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: ip.String()})
	}
	return append(out, corev1.NodeAddress{Type: corev1.NodeHostName, Address: name})
}

func (c *Cluster) now() metav1.Time { return metav1.NewTime(c.cfg.Now().Truncate(time.Second)) }

// RegisterNode registers a node as a kubelet does after a boot. If the Node is missing, RegisterNode creates it. If the
// Node exists, RegisterNode updates the Node's addresses and marks the Node as ready.
func (c *Cluster) RegisterNode(n NodeConfig) error {
	o, err := c.Get(KindNode, "", n.Name)
	if apierrors.IsNotFound(err) {
		return c.CreateNode(n)
	}
	if err != nil {
		return err
	}
	defer c.finishWrite()
	addresses := nodeAddresses(n.Name, n.IPs)
	if !slices.Equal(o.(*corev1.Node).Status.Addresses, addresses) {
		if err := mutate(c, KindNode, n.Name, func(n *corev1.Node) { n.Status.Addresses = addresses }); err != nil {
			return err
		}
	}
	return c.SetNodeReady(n.Name, true)
}

// ReportNode updates a Node after its machine has started or stopped. If the flag up is true, the machine has started,
// and ReportNode calls RegisterNode. If the flag is false, ReportNode marks the Node as not ready.
func (c *Cluster) ReportNode(n NodeConfig, up bool) error {
	if up {
		return c.RegisterNode(n)
	}
	return c.SetNodeReady(n.Name, false)
}

// The Ready conditions of a Node. The kubelet posts the first two, and the node controller posts the last.
var (
	kubeletReady = corev1.NodeCondition{
		Type: corev1.NodeReady, Status: corev1.ConditionTrue, Reason: "KubeletReady",
		Message: "kubelet is posting ready status",
	}
	kubeletShuttingDown = corev1.NodeCondition{
		Type: corev1.NodeReady, Status: corev1.ConditionFalse, Reason: "KubeletNotReady",
		Message: "node is shutting down",
	}
	kubeletSilent = corev1.NodeCondition{
		Type: corev1.NodeReady, Status: corev1.ConditionUnknown, Reason: "NodeStatusUnknown",
		Message: "Kubelet stopped posting node status.",
	}
)

// SetNodeReady sets the Ready condition of a Node to True or Unknown, and does nothing if the Node does not exist. Like
// the node controller, it marks the Pods of an unready Node as unready. When the Node recovers, the Pods stay unready
// until their kubelet calls SetPodReady.
func (c *Cluster) SetNodeReady(name string, ready bool) error {
	if ready {
		return c.reportReadiness(name, kubeletReady)
	}
	return c.reportReadiness(name, kubeletSilent)
}

// reportReadiness is SetNodeReady for any Ready condition.
func (c *Cluster) reportReadiness(name string, cond corev1.NodeCondition) error {
	if _, err := c.Get(KindNode, "", name); apierrors.IsNotFound(err) {
		return nil
	}
	defer c.finishWrite()
	if err := mutate(c, KindNode, name, func(n *corev1.Node) { setReadyCondition(n, cond, c.now()) }); err != nil {
		return err
	}
	if cond.Status == corev1.ConditionTrue {
		return nil
	}
	for _, key := range c.index.podsByNode[name].sorted() {
		if err := mutate(c, KindPod, key,
			func(p *corev1.Pod) { setPodCondition(p, corev1.PodReady, false, c.now()) }); err != nil {
			return err
		}
	}
	return nil
}

// setReadyCondition replaces the Node's Ready condition by cond, unless it already has the same status.
func setReadyCondition(n *corev1.Node, cond corev1.NodeCondition, now metav1.Time) {
	cond.LastTransitionTime = now
	cond.LastHeartbeatTime = now
	for i := range n.Status.Conditions {
		if old := &n.Status.Conditions[i]; old.Type == corev1.NodeReady {
			if old.Status != cond.Status {
				*old = cond
			}
			return
		}
	}
	n.Status.Conditions = append(n.Status.Conditions, cond)
}

// ChangeLabels sets and removes labels of an object.
func (c *Cluster) ChangeLabels(kind Kind, namespace, name string, set map[string]string, remove []string) error {
	return c.changeMeta(kind, namespace, name, func(o object) {
		o.SetLabels(withChanges(o.GetLabels(), set, remove))
	})
}

// ChangeAnnotations sets and removes annotations of an object.
func (c *Cluster) ChangeAnnotations(kind Kind, namespace, name string, set map[string]string, remove []string) error {
	return c.changeMeta(kind, namespace, name, func(o object) {
		o.SetAnnotations(withChanges(o.GetAnnotations(), set, remove))
	})
}

func (c *Cluster) changeMeta(kind Kind, namespace, name string, f func(object)) error {
	defer c.finishWrite()
	t, err := c.table(kind)
	if err != nil {
		return err
	}
	old, ok := t.objects[keyOf(t.info, namespace, name)]
	if !ok {
		return t.info.notFound(name)
	}
	o := old.DeepCopyObject().(object)
	f(o)
	_, err = c.update(t, old, o)
	return err
}

func withChanges(m, set map[string]string, remove []string) map[string]string {
	out := maps.Clone(m)
	if out == nil {
		out = make(map[string]string)
	}
	maps.Copy(out, set)
	for _, k := range remove {
		delete(out, k)
	}
	return out
}

// CreateNamespace creates a Namespace with labels. As in Kubernetes, its name is added as a label.
func (c *Cluster) CreateNamespace(name string, labels map[string]string) error {
	defer c.finishWrite()
	ns := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: maps.Clone(labels)}}
	if _, err := c.create(kindByName[KindNamespace], ns); err != nil {
		return fmt.Errorf("create Namespace %s: %w", name, err)
	}
	return nil
}
