//go:build linux

package netns

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"towtank/e2e/machine/fabric"
	"towtank/e2e/machine/space"
	"towtank/sim/kube"
)

// overlay is the script of a baseline's node. Its arguments are the numbers of that node and of the other one. It
// creates a VXLAN device as flannel does, and an Egress IP that needs only a routing rule and SNAT.
const overlay = `echo 1 >/proc/sys/net/ipv4/ip_forward
ip link add vx0 address 02:00:00:00:00:0%[1]d mtu 1450 up type vxlan id 1 local 172.18.0.1%[1]d dstport 8472 nolearning
ip addr add 10.10.%[1]d.0/32 dev vx0
ip neigh add 10.10.%[2]d.0 lladdr 02:00:00:00:00:0%[2]d dev vx0
bridge fdb add 02:00:00:00:00:0%[2]d dev vx0 dst 172.18.0.1%[2]d
ip route add 10.10.%[2]d.0/24 via 10.10.%[2]d.0 dev vx0 onlink
ip addr add 172.18.0.5%[1]d/32 dev eth0
nft 'add table ip pods; add chain ip pods out { type nat hook postrouting priority 100; }
  add rule ip pods out oif eth0 ip saddr 10.10.1.1%[1]d snat to 172.18.0.5%[1]d
  add rule ip pods out oif eth0 ip saddr 10.10.0.0/16 masquerade'`

const routeToEgressNode = `ip rule add from 10.10.1.12 lookup 100
ip route add default via 10.10.2.0 dev vx0 onlink table 100`

// podNetwork is how the Pods of a baseline are connected to their node.
type podNetwork struct {
	// bits is the prefix length of a Pod's address.
	bits int
	// attach returns a script for the node.
	attach func(veth string, node int, pod string) string
}

var routedPods = podNetwork{32, func(veth string, node int, pod string) string {
	return fmt.Sprintf("ip addr add 10.10.%d.1/32 dev %s; ip route add %s dev %[2]s", node, veth, pod)
}}

var bridgedPods = podNetwork{24, func(veth string, node int, _ string) string {
	return fmt.Sprintf(`test -e /proc/sys/net/ipv4/conf/cni0 ||
  { ip link add cni0 address 02:00:00:00:01:01 mtu 1450 up type bridge; ip addr add 10.10.%d.1/24 dev cni0; }
ip link set %s master cni0`, node, veth)
}}

// newBaseline creates a testbed without Towtank and without Services.
func newBaseline(tb testing.TB, c *cluster, name string, pods podNetwork) *testbed {
	wire, err := fabric.New(c.prefix + name + "-fabric")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(wire.Close)
	wire.StopCapture()
	namespace := func(host string) *space.Space {
		s, err := space.New(c.prefix + name + "-" + host)
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(s.Close)
		return s
	}
	machine := func(host, address string) *space.Space {
		s := namespace(host)
		if err := wire.Plug(host, s, uplink, macOf(host)); err != nil {
			tb.Fatal(err)
		}
		script(tb, s, "ip link set eth0 up; ip addr add %s/16 dev eth0", address)
		return s
	}
	t := &testbed{name: name, nodes: []*space.Space{machine("n1", "172.18.0.11"), machine("n2", "172.18.0.12")},
		hosts: map[string]*space.Space{"ext": machine("ext", "172.18.0.101")}}
	script(tb, t.nodes[0], overlay, 1, 2)
	script(tb, t.nodes[1], overlay, 2, 1)
	for i, p := range testbedPods {
		pod := namespace(p.name)
		veth := fmt.Sprint("veth", i)
		t.hosts[p.name] = pod
		script(tb, t.nodes[p.node-1], "ip link add %s mtu 1450 up type veth peer name eth0 mtu 1450 netns %s\n%s",
			veth, pod.Name, pods.attach(veth, p.node, p.address))
		script(tb, pod, "ip link set eth0 up; ip addr add %s/%d dev eth0\n"+
			"ip route add default via 10.10.%d.1 dev eth0 onlink", p.address, pods.bits, p.node)
	}
	t.serve(tb)
	return t
}

// floorServices are the Services of a testbed in six rules. The floor has neither affinity nor direct server return.
const floorServices = `table ip services {
  chain in {
    type nat hook prerouting priority -100
    ip daddr 10.96.101.0/24 tcp dport 80 dnat to numgen random mod 2 map { 0 : 10.10.1.21, 1 : 10.10.1.22 } : 9000
    ip daddr 10.96.102.0/24 tcp dport 80 dnat to numgen random mod 2 map { 0 : 10.10.2.21, 1 : 10.10.2.22 } : 9000
    ip daddr 10.96.103.0/24 udp dport 53 dnat to numgen random mod 2 map { 0 : 10.10.2.21, 1 : 10.10.2.22 } : 9000
    ip daddr 172.18.0.11 tcp dport > 30000 dnat to numgen random mod 2 map { 0 : 10.10.2.21, 1 : 10.10.2.22 } : 9000
    ip daddr 192.0.2.10 tcp dport 80 dnat to numgen random mod 2 map { 0 : 10.10.2.21, 1 : 10.10.2.22 } : 9000
  }
  chain out {
    type nat hook postrouting priority 100
    oif vx0 ip saddr 198.18.0.0/15 masquerade
  }
}
`

// newFloor creates the minimal baseline that carries the same connections: routed veth pairs, VXLAN and a few NAT
// rules.
func newFloor(tb testing.TB, c *cluster) *testbed {
	t := newBaseline(tb, c, "floor", routedPods)
	if err := t.nodes[0].Feed(floorServices, "nft", "-f", "-"); err != nil {
		tb.Fatal(err)
	}
	return t
}

// kubeProxyConfig keeps kube-proxy from resyncing, and from changing the size of the conntrack table.
const kubeProxyConfig = `apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: %s
hostnameOverride: n%d
clusterCIDR: 10.10.0.0/16
clientConnection: {kubeconfig: %q}
conntrack: {maxPerCore: 0}
iptables: {syncPeriod: 1h}
nftables: {syncPeriod: 1h}
`

// newKubeProxy creates what most clusters run: a bridge on each node, VXLAN, and kube-proxy in one of its modes.
// kube-proxy reads the Services of the cluster c, whose Pods have the same addresses.
func newKubeProxy(tb testing.TB, c *cluster, program, name, mode string) *testbed {
	t := newBaseline(tb, c, name, bridgedPods)
	for i, node := range t.nodes {
		dir := tb.TempDir()
		config := filepath.Join(dir, "config")
		kubeconfig := filepath.Join(dir, "kubeconfig")
		l, err := c.serveAPI(node)
		if err == nil {
			err = c.api.WriteKubeconfig(kubeconfig, fmt.Sprint(name, i), "https://"+l.Addr().String())
		}
		if err == nil {
			err = os.WriteFile(config, fmt.Appendf(nil, kubeProxyConfig, mode, i+1, kubeconfig), 0o600)
		}
		if err != nil {
			tb.Fatal(err)
		}
		proxy, err := node.Start(nil, nil, nil, program, "--config", config, "-v=2")
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(proxy.Kill)
		for end := time.Now().Add(time.Minute); !hasSynced(proxy.Log.String()); time.Sleep(200 * time.Millisecond) {
			if !proxy.Running() || time.Now().After(end) {
				tb.Fatalf("kube-proxy in mode %s has written no rules:\n%s", mode, proxy.Log)
			}
		}
		proxy.Kill() // its rules stay, and it cannot disturb a measurement
	}
	return t
}

// withUntrackedTunnel exempts a baseline's tunnel from conntrack, as Towtank and Calico do.
func (t *testbed) withUntrackedTunnel(tb testing.TB) *testbed {
	for _, node := range t.nodes {
		for _, hook := range []string{"prerouting", "output"} {
			script(tb, node, "nft 'add chain ip pods raw-%s { type filter hook %[1]s priority raw; }; "+
				"add rule ip pods raw-%[1]s udp dport 8472 notrack'", hook)
		}
	}
	return t
}

// hasSynced reports whether kube-proxy has logged the end of a write of its IPv4 rules.
func hasSynced(log string) bool {
	return strings.Contains(strings.ToLower(log), `"syncproxyrules complete" ipfamily="ipv4"`)
}

// addServices adds unused Services with two endpoints each, until the cluster has total Services.
func addServices(tb testing.TB, c *cluster, total int) {
	var have int
	c.API(func(k *kube.Cluster) { have = len(k.List(kube.KindService)) })
	var manifest strings.Builder
	for i := have; i < total; i++ {
		fmt.Fprintf(&manifest, "---\n{apiVersion: v1, kind: Service, metadata: {name: idle-%d},\n"+
			"  spec: {selector: {app: remote}, ports: [{port: 80, targetPort: 9001}]}}\n", i)
	}
	applyManifest(tb, c, manifest.String())
}
