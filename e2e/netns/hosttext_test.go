//go:build linux

package netns

import (
	"testing"

	"github.com/onsi/gomega"
)

func TestTablesAreListedAsNftListsThem(t *testing.T) {
	g := gomega.NewWithT(t)
	c := nodesOf(t, "nodes n1\nsettle\nhost n1 : nft add table inet firewall\nhost n1 : nft add table ip6 other\n")
	m := c.machine("n1")
	want, err := m.exec("nft list tables")
	g.Expect(err).NotTo(gomega.HaveOccurred())
	g.Expect(want).To(gomega.ContainSubstring("table inet firewall"))
	g.Expect(m.hostText()).To(gomega.HaveSuffix("@nft\n" + want))
}

func TestLinesOfIPAreClassified(t *testing.T) {
	g := gomega.NewWithT(t)
	ipLines := withKinds(`2: wan@if4: <BROADCAST,UP> mtu 1500 \    link/ether 02:00:00:00:00:01
3: genev_sys_6081: <BROADCAST,UP> mtu 65000 master ovs-system
2: wan    inet 192.0.2.1/24 scope global wan\       valid_lft forever
2: wan    inet6 2001:db8::1/64 scope global \       valid_lft forever
10.1.0.0/24 dev wan table 7 proto 116
2001:db8:1::/48 dev wan metric 1024
` + "100:\tfrom all lookup 7\n")
	d := classifyHost("@ovsport\nvpn0,\n"+ipLines, nil)
	g.Expect(d.foreign).To(gomega.ConsistOf("OVS port vpn0", "link wan", "link genev_sys_6081",
		"address 192.0.2.1/24 dev wan", "address 2001:db8::1/64 dev wan", "route 2001:db8:1::/48 dev wan metric 1024",
		"rule 100: from all lookup 7"))
	g.Expect(d.unwanted).To(gomega.ConsistOf("route 10.1.0.0/24 dev wan table 7 proto 116"))
}
