package nodeconfig

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
)

func TestTransportAddress(t *testing.T) {
	for _, c := range []struct{ name, setting, onEth1, published, want string }{
		{"the first address", "eth1", "fd00::1/64 10.0.0.1/24 10.0.0.2/24", "", "10.0.0.1/24 on eth1, MTU 8950"},
		{"the published address", "eth1", "10.0.0.1/24 10.0.0.2/24", "10.0.0.2", "10.0.0.2/24 on eth1"},
		{"a published address is gone", "eth1", "10.0.0.1/24", "10.0.0.2", "10.0.0.1/24 on eth1"},
		{"after an Egress IP", "eth1", "10.0.0.50/32 169.254.1.1/16 10.0.0.1/24", "", "10.0.0.1/24 on eth1"},
		{"the link of the InternalIP", "eth0", "", "", "172.18.0.11/16 on eth0, MTU 1450"},
		{"only an Egress IP", "eth1", "10.0.0.50/32", "", "transportInterface eth1: the interface has no IPv4 address"},
		{"a published Egress IP", "eth1", "10.0.0.50/32 10.0.0.1/24", "10.0.0.50", "10.0.0.1/24 on eth1"},
		{"after a floating address", "eth1", "10.0.0.9/32 10.0.0.1/24", "", "10.0.0.1/24 on eth1"},
		{"a published floating address", "eth1", "10.0.0.9/32 10.0.0.1/24", "10.0.0.9", "10.0.0.1/24 on eth1"},
		{"a published /32", "eth1", "10.0.0.9/32 10.0.0.1/32", "10.0.0.1", "10.0.0.1/32 on eth1"},
		{"only a /32", "eth1", "10.0.0.50/32 10.0.0.1/32", "", "10.0.0.1/32 on eth1"},
		{"no link", "eth9", "", "", "node n1: transportInterface eth9: the node has no interface of this name"},
	} {
		node := &corev1.Node{}
		node.Name = "n1"
		node.Annotations = map[string]string{boundary.TransportAnnotation: c.published}
		cfg := &config.Config{
			TransportInterface: c.setting, Uplink: "eth0", TransportV4: netip.MustParsePrefix("172.18.0.11/16"),
		}
		err := UseTransportInterface(cfg, node, func(link string) (places []Place, _ error) {
			if link != "eth1" {
				return nil, ErrNoLink
			}
			for _, text := range strings.Fields(c.onEth1) {
				subnet := netip.MustParsePrefix(text)
				places = append(places, Place{Subnet: subnet, Link: link, MTU: 9000, IsAdded: text == "10.0.0.50/32"})
			}
			return places, nil
		})
		cfg.Defaults()
		got := fmt.Sprintf("%s on %s, MTU %d", cfg.TransportV4, cfg.Uplink, cfg.MTU)
		if err != nil {
			got = err.Error()
		}
		NewWithT(t).Expect(got).To(ContainSubstring(c.want), c.name)
	}
}

// Linux lists the newest IPv6 address first.
func TestFloatingIPv6AddressIsNotTheTransportAddress(t *testing.T) {
	floating := Place{Subnet: netip.MustParsePrefix("fd00::9/128")}
	temporary := Place{Subnet: netip.MustParsePrefix("fd00::8/64"), IsUnfit: true}
	own := Place{Subnet: netip.MustParsePrefix("fd00::1/64")}
	got, _ := chooseAddress([]Place{floating, temporary, own}, &corev1.Node{}, true)
	NewWithT(t).Expect(got).To(Equal(own))
	got, _ = chooseAddress([]Place{temporary, floating}, &corev1.Node{}, true)
	NewWithT(t).Expect(got).To(Equal(floating), "the only address that is left")
}
