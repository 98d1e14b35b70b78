package harness

import (
	"fmt"
	"strings"

	"github.com/onsi/ginkgo/v2"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/tank"
)

const poolManifest = "{apiVersion: crd.antrea.io/v1beta1, kind: %s, metadata: {name: %s}, spec: {%s}}"

// UseIPPools gives addresses from IPPools to the Pods that start in the namespace default from now on. It does nothing
// unless the Variant has IPPools.
func (v Variant) UseIPPools(k *tank.Tank) {
	ginkgo.GinkgoHelper()
	if !v.Has(IPPools) {
		return
	}
	names := v.Each("pods-v4", "pods-v6")
	for i, cidr := range v.Each("10.50.0.0/24", "fd00:50::/120") {
		k.Apply(fmt.Sprintf(poolManifest, "IPPool", names[i], fmt.Sprintf("ipRanges: [{cidr: %q}]", cidr)))
	}
	patch := fmt.Sprintf(`{"metadata":{"annotations":{"ipam.antrea.io/ippools":%q}}}`, strings.Join(names, ","))
	k.Settle().Patch("namespace", "default", patch).Settle()
}

// AddExternalIPPools creates an ExternalIPPool with one address for each IP family, and returns the names and the
// addresses. The pools select all nodes with the label key=yes.
func (v Variant) AddExternalIPPools(k *tank.Tank, key string) (names, addresses []string) {
	ginkgo.GinkgoHelper()
	names = v.Each("pool-v4", "pool-v6")
	addresses = v.Each("172.18.0.50", "fd00:18::50")
	subnets := v.Each("", "")
	if v.Has(secondCard) {
		addresses = v.Each("100.64.1.50", "fd00:64::50")
	}
	if v.Has(VLANs) {
		addresses = v.Each("172.20.0.50", "fd00:20::50")
		subnets = v.Each(", subnetInfo: {gateway: 172.20.0.1, prefixLength: 24, vlan: 20}",
			", subnetInfo: {gateway: 'fd00:20::1', prefixLength: 64, vlan: 21}")
	}
	for i, ip := range addresses {
		spec := fmt.Sprintf("ipRanges: [{start: %q, end: %q}], nodeSelector: {matchLabels: {%s: 'yes'}}", ip, ip, key)
		k.Apply(fmt.Sprintf(poolManifest, "ExternalIPPool", names[i], spec+subnets[i]))
	}
	return names, addresses
}

// Pod returns a Pod that listens only on the given ports, which may have names. Write the Pod as NAMESPACE/NAME.
func Pod(pod, node string, labels tank.Labels, ports ...corev1.ContainerPort) *corev1.Pod {
	namespace, name, _ := strings.Cut(pod, "/")
	container := corev1.Container{Name: "server", Image: "server", Ports: ports}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: labels},
		Spec:       corev1.PodSpec{NodeName: node, Containers: []corev1.Container{container}},
	}
}
