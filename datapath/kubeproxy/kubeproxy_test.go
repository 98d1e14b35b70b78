package kubeproxy

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/datapath"
)

func inputOf(steps []Step) (text string) {
	for _, s := range steps {
		text += s.String() + "\n" + s.Input
	}
	return text
}

func udpTo(address string) datapath.ConntrackEntry {
	return datapath.ConntrackEntry{Proto: 17, OrigDst: netip.MustParseAddrPort(address)}
}

func withRules(text string) State {
	return State{IPTables: []SavedRules{{Program: "iptables", Text: text}}}
}

func TestChainsOfOtherProgramsStay(t *testing.T) {
	g := NewWithT(t)
	found := Find(withRules(`*mangle
:KUBE-IPTABLES-HINT - [0:0]
:KUBE-PROXY-CANARY - [0:0]
COMMIT
*nat
:ADMIN - [0:0]
:CNI-DN-1 - [0:0]
:KUBE-MARK-MASQ - [0:0]
:KUBE-NODEPORTS - [0:0]
:KUBE-POSTROUTING - [0:0]
:KUBE-ROUTER-INPUT - [0:0]
:KUBE-SERVICES - [0:0]
-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A POSTROUTING -j KUBE-POSTROUTING
-A ADMIN -g KUBE-NODEPORTS
-A CNI-DN-1 -j KUBE-MARK-MASQ
-A KUBE-MARK-MASQ -j MARK --set-xmark 0x4000/0x4000
-A KUBE-NODEPORTS -p udp -m udp --dport 30053 -j KUBE-MARK-MASQ
-A KUBE-SERVICES -d 192.0.2.1/32 -p udp -m udp --dport 53 -j KUBE-MARK-MASQ
COMMIT
`))
	const restore = "iptables-restore --noflush --wait\n"
	g.Expect(inputOf(found.Disable)).To(Equal(restore + `*nat
-D PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-F KUBE-NODEPORTS
COMMIT
`))
	g.Expect(inputOf(found.Delete)).To(Equal(restore + "*nat\n:KUBE-SERVICES - [0:0]\n-X KUBE-SERVICES\nCOMMIT\n" +
		restore + "*mangle\n:KUBE-PROXY-CANARY - [0:0]\n-X KUBE-PROXY-CANARY\nCOMMIT\n"))
	g.Expect(found.HasFrontend(udpTo("172.18.0.11:30053"))).To(BeTrue())
	g.Expect(found.HasFrontend(udpTo("192.0.2.1:53"))).To(BeTrue())
	g.Expect(found.HasFrontend(udpTo("192.0.2.2:53"))).To(BeFalse())
}

// What must stay is no leftover, or the agent would report a removal after every search.
func TestNothingIsLeftAfterARemoval(t *testing.T) {
	state := withRules(`*nat
:KUBE-MARK-MASQ - [0:0]
:KUBE-NODEPORTS - [0:0]
:KUBE-POSTROUTING - [0:0]
-A POSTROUTING -j KUBE-POSTROUTING
-A ADMIN -j KUBE-NODEPORTS
-A CNI-DN-1 -j KUBE-MARK-MASQ
-A KUBE-POSTROUTING -m set --match-set KUBE-LOOP-BACK dst,dst,src -j MASQUERADE
COMMIT
`)
	state.IPSets = "create KUBE-LOOP-BACK hash:ip,port,ip family inet\ncreate KUBE-SRC-1 hash:ip\n"
	NewWithT(t).Expect(Find(state).Parts).To(BeEmpty())
}

func TestAllChainsAreEmptyBeforeOneIsDeleted(t *testing.T) {
	g := NewWithT(t)
	var text strings.Builder
	text.WriteString("*nat\n")
	for i := range 2 * chainsPerStep {
		fmt.Fprintf(&text, ":KUBE-SEP-%d - [0:0]\n", i)
	}
	steps := Find(withRules(text.String())).Delete
	g.Expect(steps).To(HaveLen(4))
	g.Expect(inputOf(steps[:2])).NotTo(ContainSubstring("-X"))
	g.Expect(strings.Count(inputOf(steps[2:]), "-X")).To(Equal(2 * chainsPerStep))
}

func TestVirtualServersOfOtherProgramsStay(t *testing.T) {
	g := NewWithT(t)
	addr := netip.MustParseAddr
	ofKubeProxy := []Frontend{
		{6, addr("10.96.0.1"), 443}, {17, addr("fd00:18::11"), 30053}, {132, addr("172.18.0.11"), 30009},
	}
	ofOthers := []Frontend{
		{6, addr("172.18.0.11"), 6443},
		{6, addr("10.96.0.1"), 6443},     // the address of a Service
		{17, addr("172.18.0.11"), 30053}, // a node port of the other family
		{6, addr("192.0.2.1"), 30080},    // a node port of the iptables mode
	}
	state := withRules("*nat\n-A KUBE-NODEPORTS -p tcp -m tcp --dport 30080 -j KUBE-EXT-A\n")
	state.IPSets = "create KUBE-6-NODE-PORT-UDP bitmap:port range 0-65535\nadd KUBE-6-NODE-PORT-UDP 30053\n" +
		"create KUBE-NODE-PORT-SCTP-HASH hash:ip,port\nadd KUBE-NODE-PORT-SCTP-HASH 172.18.0.11,sctp:30009\n" +
		"create KUBE-CLUSTER-IP hash:ip,port\nadd KUBE-CLUSTER-IP 10.96.0.1,tcp:443\n"
	state.HasDevice = true
	state.VirtualServers = append(ofOthers, ofKubeProxy...)
	found := Find(state)
	g.Expect(found.Disable).To(Equal([]Step{
		{VirtualServers: ofKubeProxy}, {Command: []string{"ip", "link", "del", "kube-ipvs0"}},
	}))
	g.Expect(inputOf(found.Delete)).To(Equal(
		"ipset destroy KUBE-6-NODE-PORT-UDP\nipset destroy KUBE-NODE-PORT-SCTP-HASH\nipset destroy KUBE-CLUSTER-IP\n"))
}

func TestFrontendsOfNFTables(t *testing.T) {
	g := NewWithT(t)
	found := Find(State{NFTables: []NFTable{{"ip6", `
		elements = { 2001:db8::1 . udp . 53 : goto external-A-default/dns/udp/dns,
			     fd00:96::1 . tcp . 443 : goto service-B-default/kubernetes/tcp/https }
		elements = { udp . 30053 : goto external-A-default/dns/udp/dns }`}}})
	g.Expect(found.HasFrontend(udpTo("[2001:db8::1]:53"))).To(BeTrue())
	g.Expect(found.HasFrontend(udpTo("[fd00:18::11]:30053"))).To(BeTrue())
	g.Expect(found.HasFrontend(udpTo("[fd00:18::11]:53"))).To(BeFalse())
}

// These chains become leftovers when portmap's last rule goes. That must not look like a kube-proxy that has returned.
func TestChainsThatMasqueradeAreNotActive(t *testing.T) {
	g := NewWithT(t)
	const masquerade = "*nat\n:KUBE-MARK-MASQ - [0:0]\n:KUBE-POSTROUTING - [0:0]\n-A POSTROUTING -j KUBE-POSTROUTING\n"
	found := Find(withRules(masquerade))
	g.Expect(found.Parts).NotTo(BeEmpty())
	g.Expect(found.IsActive).To(BeFalse())
	g.Expect(Find(withRules(masquerade + "-A OUTPUT -j KUBE-SERVICES\n")).IsActive).To(BeTrue())
}
