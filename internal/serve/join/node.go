package join

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/version"
)

// nodeView controls how the simulated Nodes appear in the real API server.
type nodeView struct {
	version string // the kubelet version to report
	// podCIDRs is whether to publish the Pod CIDRs. It is false if a controller manager may allocate them, because that
	// exits if it finds a CIDR outside its range.
	podCIDRs bool
	// internalIPs is whether to publish the InternalIP addresses. It is false if the API server would dial them to
	// reach a kubelet.
	internalIPs bool
}

func (n *Nodes) chooseView(ctx context.Context) (nodeView, error) {
	data, err := n.typedClient.CoreV1().RESTClient().Get().AbsPath("/version").DoRaw(ctx)
	var info version.Info
	if err == nil {
		err = json.Unmarshal(data, &info)
	}
	if err != nil {
		return nodeView{}, fmt.Errorf("reading its version: %w", err)
	}
	view := nodeView{version: info.GitVersion}
	switch {
	case n.cluster == ownedCluster:
		view.podCIDRs = true
		view.internalIPs = true
	case n.cluster == borrowedCluster && !n.options.Beside:
		view.podCIDRs, view.internalIPs = n.StandsIn.Controllers, n.prefersHostname(ctx)
	}
	return view, nil
}

// prefersHostname reports whether the API server dials a kubelet at the Node's Hostname address, even if the Node has
// an InternalIP.
//
// No API shows this preference. prefersHostname therefore creates a temporary Node with both addresses, sends a proxy
// request for it, and reads from the error which address was dialled. No traffic leaves the machine: the InternalIP is
// 127.0.0.1, and the Hostname is invalid, so no resolver looks it up.
func (n *Nodes) prefersHostname(ctx context.Context) bool {
	const invalidName = "towtank..invalid"
	nodes := n.typedClient.CoreV1().Nodes()
	node, err := nodes.Create(ctx, &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "towtank-", Labels: map[string]string{simulatedLabel: "true"}},
		Spec:       corev1.NodeSpec{Unschedulable: true},
		Status: corev1.NodeStatus{DaemonEndpoints: n.kubeletEndpoint(), Addresses: []corev1.NodeAddress{
			{Type: corev1.NodeInternalIP, Address: "127.0.0.1"}, {Type: corev1.NodeHostName, Address: invalidName},
		}},
	}, metav1.CreateOptions{})
	if err != nil {
		return false
	}
	request := n.typedClient.CoreV1().RESTClient().Get().Resource("nodes").Name(node.Name).SubResource("proxy")
	proxyErr := request.Do(ctx).Error()
	if err := nodes.Delete(context.WithoutCancel(ctx), node.Name, metav1.DeleteOptions{}); err != nil {
		n.warn("deleting Node %s: %v", node.Name, err)
	}
	return proxyErr != nil && strings.Contains(proxyErr.Error(), invalidName)
}

func (n *Nodes) kubeletEndpoint() corev1.NodeDaemonEndpoints {
	port := n.kubeletListener.Addr().(*net.TCPAddr).Port
	return corev1.NodeDaemonEndpoints{KubeletEndpoint: corev1.DaemonEndpoint{Port: int32(port)}}
}

// requiresToleration reports whether the simulated Nodes must be tainted, so that they receive only Pods that tolerate
// the taint. The taint keeps real workloads away. It is needed if the cluster may have real nodes and also runs a real
// controller manager.
func (n *Nodes) requiresToleration() bool {
	return n.cluster == sharedCluster && !n.StandsIn.Controllers
}

// prepareNodeForServer changes a simulated Node, in place, to the form in which it is written to the real API server.
// serverNode is the API server's existing version of the Node, or nil.
func (n *Nodes) prepareNodeForServer(node, serverNode *corev1.Node) {
	metav1.SetMetaDataLabel(&node.ObjectMeta, simulatedLabel, "true")
	taint := corev1.Taint{Key: simulatedLabel, Effect: corev1.TaintEffectNoSchedule}
	isSimulatedTaint := func(t corev1.Taint) bool { return t.MatchTaint(&taint) }
	if n.requiresToleration() && !slices.ContainsFunc(node.Spec.Taints, isSimulatedTaint) {
		node.Spec.Taints = append(node.Spec.Taints, taint)
	}
	switch {
	case serverNode != nil: // Pod CIDRs are immutable
		node.Spec.PodCIDR = serverNode.Spec.PodCIDR
		node.Spec.PodCIDRs = serverNode.Spec.PodCIDRs
	case !n.view.podCIDRs:
		node.Spec.PodCIDR = ""
		node.Spec.PodCIDRs = nil
	}
	status := &node.Status
	if !n.view.internalIPs {
		status.Addresses = slices.DeleteFunc(status.Addresses, isInternalIP)
	}
	for i := range status.Addresses {
		if a := &status.Addresses[i]; a.Type == corev1.NodeHostName {
			a.Address = "127.0.0.1" // where the simulated kubelet listens
		}
	}
	status.DaemonEndpoints = n.kubeletEndpoint()
	status.NodeInfo = corev1.NodeSystemInfo{KubeletVersion: n.view.version, OSImage: "Towtank (simulated)",
		OperatingSystem: "linux", Architecture: "amd64"}
	status.Capacity = corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("64"),
		corev1.ResourceMemory: resource.MustParse("256Gi"), corev1.ResourcePods: resource.MustParse("250")}
	status.Allocatable = status.Capacity
}

// setSimulatedAddresses changes a Node that came from the real API server, in place. It replaces the Pod CIDRs and
// InternalIPs with the values that this node has in the simulator.
func (n *Nodes) setSimulatedAddresses(node *corev1.Node) {
	machine := n.world.Node(node.Name)
	node.Spec.PodCIDRs = nil
	for _, network := range machine.PodCIDRs() {
		node.Spec.PodCIDRs = append(node.Spec.PodCIDRs, network.String())
	}
	node.Spec.PodCIDR = node.Spec.PodCIDRs[0]
	var addresses []corev1.NodeAddress
	for _, a := range machine.Addresses() {
		addresses = append(addresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: a})
	}
	node.Status.Addresses = append(addresses, slices.DeleteFunc(node.Status.Addresses, isInternalIP)...)
}

func isInternalIP(a corev1.NodeAddress) bool { return a.Type == corev1.NodeInternalIP }
