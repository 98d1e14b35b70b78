package check

import (
	"context"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/config"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// objectsByKind holds Kubernetes objects, grouped by kind. It implements netpol.Lister, so that netpol.Read can load
// the objects.
type objectsByKind map[kube.Kind][]runtime.Object

func (o objectsByKind) List(kind kube.Kind) []runtime.Object { return o[kind] }

// readPolicies reads the network policies that can apply to the test Pods, so that a connection denied by a policy is
// not blamed on the network. Objects that cannot be read are skipped, because the result only improves explanations.
// readPolicies returns nil if there are no policies, or if the agents do not enforce policies.
func (s *testNamespace) readPolicies(ctx context.Context, f *clusterState) *netpol.State {
	if f.settings.NetworkPolicy != config.PolicyEnforce {
		return nil
	}
	all := objectsByKind{}
	everything := metav1.ListOptions{}
	for i := range f.nodes {
		all[kube.KindNode] = append(all[kube.KindNode], &f.nodes[i])
	}
	dnsPods := metav1.ListOptions{LabelSelector: f.dnsPods()}
	for namespace, pods := range map[string]metav1.ListOptions{s.name: everything, metav1.NamespaceSystem: dnsPods} {
		if ns, err := s.Kube.CoreV1().Namespaces().Get(ctx, namespace, metav1.GetOptions{}); err == nil {
			all[kube.KindNamespace] = append(all[kube.KindNamespace], ns)
		}
		if list, err := s.Kube.CoreV1().Pods(namespace).List(ctx, pods); err == nil {
			for i := range list.Items {
				all[kube.KindPod] = append(all[kube.KindPod], &list.Items[i])
			}
		}
		if list, err := s.Kube.NetworkingV1().NetworkPolicies(namespace).List(ctx, everything); err == nil {
			for i := range list.Items {
				all[kube.KindNetworkPolicy] = append(all[kube.KindNetworkPolicy], &list.Items[i])
			}
		}
	}
	all[kube.KindClusterNetworkPolicy], _ = s.clusterPolicies(ctx)
	return netpol.Read(all)
}

// clusterPolicies returns the ClusterNetworkPolicies. A cluster without their definition has none, which is no error.
func (c *cluster) clusterPolicies(ctx context.Context) (out []runtime.Object, failure error) {
	for _, version := range []string{"v1beta1", "v1alpha2"} {
		resource := schema.GroupVersionResource{
			Group: policyv1beta1.GroupName, Version: version, Resource: "clusternetworkpolicies",
		}
		list, err := c.Dynamic.Resource(resource).List(ctx, metav1.ListOptions{})
		if err != nil {
			if !apierrors.IsNotFound(err) {
				failure = err
			}
			continue
		}
		for i := range list.Items {
			p := &policyv1beta1.ClusterNetworkPolicy{}
			if runtime.DefaultUnstructuredConverter.FromUnstructured(list.Items[i].Object, p) == nil {
				out = append(out, p)
			}
		}
		return out, nil
	}
	return nil, failure
}

// whyDenied explains which network policy may deny the connection of probe t. It returns "" if it finds no such policy.
func (f *clusterState) whyDenied(t *probe) string {
	if f.policies == nil {
		return ""
	}
	proto := corev1.ProtocolTCP
	endpoints := []netip.AddrPort{netip.AddrPortFrom(t.flow.To, t.flow.Port)}
	if t.flow.Proto == "udp" {
		proto = corev1.ProtocolUDP
	}
	switch t.row {
	case rowTCP, rowUDP, rowNodePort:
		endpoints = f.backendsByService[t.service]
	case rowDNS:
		proto, endpoints = corev1.ProtocolUDP, f.backendsByService[f.dnsName()]
	case rowAPI:
		endpoints = f.backendsByService["default/kubernetes"]
	}
	for _, endpoint := range endpoints {
		for _, ip := range t.from.ips {
			if ip.Is6() != endpoint.Addr().Is6() {
				continue
			}
			way := netpol.Path{Client: f.policies.EndAt(ip), ClientNode: t.from.node, Proto: proto}
			if block := f.policies.Blocks(f.policies.To(way, endpoint)); block != nil {
				return block.Text
			}
		}
	}
	return ""
}
