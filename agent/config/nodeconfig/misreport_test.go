package nodeconfig

import (
	"fmt"
	"net/netip"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/agent/nodes/misreport"
)

func TestWithOwnAddresses(t *testing.T) {
	list := func(string) ([]Place, error) {
		return []Place{
			{Subnet: netip.MustParsePrefix("10.10.1.0/32"), Link: "flannel.1"},
			{Subnet: netip.MustParsePrefix("10.20.0.11/24"), Link: "eth1"},
			{Subnet: netip.MustParsePrefix("172.18.0.11/16"), Link: "eth0"},
			{Subnet: netip.MustParsePrefix("172.18.0.2/32"), Link: "eth0", IsAdded: true},
			{Subnet: netip.MustParsePrefix("10.0.0.2/24"), Link: "vlan7", IsAdded: true},
		}, nil
	}
	for _, c := range []struct{ name, reported, annotation, want string }{
		{"an own address", "172.18.0.11", "", "172.18.0.11"},
		{"an address that is still to come", "172.18.0.99", "", "172.18.0.99"},
		{"a pool address", "172.18.0.2", "", "172.18.0.11"},
		{"a pool address on a link of its own", "10.0.0.2", "", "10.20.0.11"},
		{"a published correction", "172.18.0.2", "172.18.0.2=10.20.0.11", "10.20.0.11"},
		{"a pool address that has moved away", "172.18.0.3", "172.18.0.3=172.18.0.11", "172.18.0.11"},
		{"a correction to an address that is gone", "172.18.0.2", "172.18.0.2=172.18.0.98", "172.18.0.11"},
	} {
		node := &corev1.Node{}
		node.Annotations = map[string]string{misreport.Annotation: c.annotation}
		node.Spec.PodCIDRs = []string{"10.10.1.0/24"}
		node.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: c.reported}}
		got, err := WithOwnAddresses(node, list)
		NewWithT(t).Expect(err).NotTo(HaveOccurred())
		NewWithT(t).Expect(fmt.Sprint(InternalIPs(got))).To(Equal("["+c.want+"]"), c.name)
	}
}
