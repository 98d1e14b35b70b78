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
				places = append(places, Place{netip.MustParsePrefix(text), link, 9000})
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
