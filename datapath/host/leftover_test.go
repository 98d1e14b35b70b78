package host_test

import (
	"strings"
	"testing"

	"towtank/datapath/host"
)

// leftByAntrea maps commands to their output on a node where Antrea's agent ran with two Egress IPs, one of them in its
// own subnet. It includes the state of other programs, which must not be removed.
var leftByAntrea = map[string]string{
	"iptables-save": `*raw
:PREROUTING ACCEPT [0:0]
:ANTREA-PREROUTING - [0:0]
-A PREROUTING -m comment --comment "Antrea: jump to Antrea prerouting rules" -j ANTREA-PREROUTING
-A ANTREA-PREROUTING -p udp -m udp --dport 6081 -m addrtype --dst-type LOCAL -j CT --notrack
COMMIT
*nat
:POSTROUTING ACCEPT [0:0]
:KUBE-POSTROUTING - [0:0]
:ANTREA-POSTROUTING - [0:0]
-A POSTROUTING -m comment --comment "kubernetes postrouting rules" -j KUBE-POSTROUTING
-A POSTROUTING -m comment --comment "Antrea: jump to Antrea postrouting rules" -j ANTREA-POSTROUTING
-A ANTREA-POSTROUTING ! -o antrea-gw0 -m mark --mark 0x1/0xff -j SNAT --to-source 172.18.0.50
COMMIT
`,
	"ipset save": "create ANTREA-POD-IP hash:net family inet\nadd ANTREA-POD-IP 10.10.1.0/24\ncreate KUBE-X hash:ip\n",
	"ip rule show": `0:	from all lookup local
100:	from all fwmark 0x2/0xff lookup 101
220:	from all lookup 220
32766:	from all lookup main
`,
	"ip route show": `default via 172.18.0.1 dev eth0
10.10.1.0/24 dev antrea-gw0 proto kernel scope link src 10.10.1.1
10.10.2.0/24 via 10.10.2.1 dev antrea-gw0 onlink
10.20.0.0/16 dev vpn0 scope link
`,
	"ip neigh show": `172.18.0.12 dev eth0 lladdr 02:00:00:00:00:12 REACHABLE
169.254.0.253 dev antrea-gw0 lladdr aa:bb:cc:dd:ee:ff PERMANENT
10.10.9.1 dev antrea-gw0 lladdr aa:bb:cc:dd:ee:ff PERMANENT
`,
}

func TestLeftovers(t *testing.T) {
	links := []string{"lo", "eth0", "antrea-gw0", "antrea-egress0", "antrea-ext.20"}
	run := func(command string) (string, error) { return leftByAntrea[command], nil }
	list, err := host.Leftovers(links, []host.Family{host.V4}, run)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for i, l := range list {
		got = append(got, l.Command)
		if back, err := host.ParseLeftover(l.String()); err != nil || back != l || l.Order != i+1 {
			t.Errorf("%s: parses back to %s, %v", l, back, err)
		}
	}
	want := []string{
		"ip rule del pref 100", "ip route flush table 101", "ip route del 10.10.2.0/24 dev antrea-gw0",
		"ip neigh del 10.10.9.1 dev antrea-gw0", "ip link del antrea-egress0", "ip link del antrea-ext.20",
		`iptables -t raw -D PREROUTING ` +
			`-m comment --comment "Antrea: jump to Antrea prerouting rules" -j ANTREA-PREROUTING`,
		`iptables -t nat -D POSTROUTING ` +
			`-m comment --comment "Antrea: jump to Antrea postrouting rules" -j ANTREA-POSTROUTING`,
		"iptables -t raw -F ANTREA-PREROUTING", "iptables -t nat -F ANTREA-POSTROUTING",
		"iptables -t raw -X ANTREA-PREROUTING", "iptables -t nat -X ANTREA-POSTROUTING", "ipset destroy ANTREA-POD-IP",
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	for _, command := range []string{"iptables-save", "ipset save"} {
		leftByAntrea[command] = ""
	}
	if list, err := host.Leftovers([]string{"eth0"}, []host.Family{host.V4}, run); len(list) > 0 || err != nil {
		t.Errorf("where Antrea never was: %v, %v", list, err)
	}
}
