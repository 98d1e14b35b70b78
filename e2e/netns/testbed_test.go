//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/space"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// testbed is a network under load: Towtank's cluster, or a baseline with the same names and addresses.
//
//	n1 172.18.0.11                    n2 172.18.0.12               ext 172.18.0.101
//	  clients, local1, local2 ─tunnel─  remote1, remote2             and all of 198.18.0.0/15
//	  Egress IP 172.18.0.51             Egress IP 172.18.0.52
type testbed struct {
	name  string
	nodes []*space.Space
	// hosts are the Pods and ext, by name.
	hosts map[string]*space.Space
	// cluster is nil in a baseline.
	cluster *cluster
}

// testbedPods are the Pods of a testbed. Those with an app are servers.
var testbedPods = []struct {
	name, app string
	node      int
	address   string
}{
	{"client", "", 1, "10.10.1.10"},
	{"egress-local", "", 1, "10.10.1.11"},
	{"egress-remote", "", 1, "10.10.1.12"},
	{"restricted", "", 1, "10.10.1.13"},
	{"local1", "local", 1, "10.10.1.21"},
	{"local2", "local", 1, "10.10.1.22"},
	{"remote1", "remote", 2, "10.10.2.21"},
	{"remote2", "remote", 2, "10.10.2.22"},
}

// outside has the addresses of ext that stand for many clients and servers.
var outside = netip.MustParsePrefix("198.18.0.0/15")

// newAddresses returns a function that returns another address of outside at each call.
func newAddresses() func() netip.Addr {
	last := outside.Addr()
	return func() netip.Addr {
		last = last.Next()
		return last
	}
}

// The ClusterIPs of a path are 10.96.GROUP.1 and the following. A path has several, because the cost of a Service in
// kube-proxy's iptables mode depends on its random place in a list.
const (
	groupLocal, groupRemote, groupDNS = 101, 102, 103
	servicesInGroup                   = 10
)

func clusterIPs(group byte, port uint16) func() netip.AddrPort {
	i := 0
	return func() netip.AddrPort {
		i = i%servicesInGroup + 1
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 96, group, byte(i)}), port)
	}
}

const (
	plainNodePort    = "172.18.0.11:30001"
	affinityNodePort = "172.18.0.11:30002"
	externalIP       = "192.0.2.10"
)

const testbedObjects = `for I in 1..10 { apply groups.yaml }
apply others.yaml
settle
-- groups.yaml --
apiVersion: v1
kind: Service
metadata: {name: "local-${I}"}
spec: {clusterIP: "10.96.101.${I}", selector: {app: local}, ports: [{port: 80, targetPort: 9000}]}
---
apiVersion: v1
kind: Service
metadata: {name: "remote-${I}"}
spec: {clusterIP: "10.96.102.${I}", selector: {app: remote}, ports: [{port: 80, targetPort: 9000}]}
---
apiVersion: v1
kind: Service
metadata: {name: "dns-${I}"}
spec: {clusterIP: "10.96.103.${I}", selector: {app: remote}, ports: [{port: 53, protocol: UDP, targetPort: 9000}]}
-- others.yaml --
apiVersion: v1
kind: Service
metadata: {name: plain}
spec: {type: NodePort, selector: {app: remote}, ports: [{port: 80, targetPort: 9000, nodePort: 30001}]}
---
apiVersion: v1
kind: Service
metadata: {name: affinity}
spec:
  type: NodePort
  sessionAffinity: ClientIP
  selector: {app: remote}
  ports: [{port: 80, targetPort: 9000, nodePort: 30002}]
---
apiVersion: v1
kind: Service
metadata: {name: external}
spec: {externalIPs: [192.0.2.10], selector: {app: remote}, ports: [{port: 80, targetPort: 9000}]}
`

const testbedEgress = `apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: %[1]s}
spec: {ipRanges: [{start: 172.18.0.5%[2]d, end: 172.18.0.5%[2]d}], nodeSelector: {matchLabels: {index: "%[2]d"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: %[1]s}
spec: {appliedTo: {podSelector: {matchLabels: {name: %[1]s}}}, externalIPPool: %[1]s}
`

const largeNetworkPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: restricted}
spec:
  podSelector: {matchLabels: {name: restricted}}
  policyTypes: [Egress]
  egress: [{to: [{ipBlock: {cidr: 198.18.0.0/15}}]}]
`

// newTestbed starts Towtank's cluster. Audits are off, because their work would count for whichever network is measured
// at that moment.
func newTestbed(tb testing.TB) *testbed {
	text := "option auditEvery=1h\n" +
		"nodes n1 n2\nlabel node/n1 index=1\nlabel node/n2 index=2\nexternal ext\n"
	for _, p := range testbedPods {
		text += fmt.Sprintf("pod default/%s node=n%d ip=%s name=%[1]s app=%[4]s\n", p.name, p.node, p.address, p.app)
	}
	c := loadedNodes(tb, text+testbedObjects)
	t := &testbed{name: "towtank", cluster: c, hosts: map[string]*space.Space{"ext": c.external("ext").space}}
	for _, m := range c.nodes() {
		t.nodes = append(t.nodes, m.netns())
	}
	for _, p := range testbedPods {
		t.hosts[p.name] = podOf(tb, c, "default/"+p.name).space
	}
	t.serve(tb)
	return t
}

// loadedNodes is like nodesOf, but prepares the nodes for load tests: the frame capture is off, and ovs-vswitchd has
// the same priority as in the container image.
func loadedNodes(tb testing.TB, text string) *cluster {
	if !onKernel() {
		tb.Skip("for the kernel's datapath: make test-guest, or make bench-kernel")
	}
	script(tb, nil, "modprobe br_netfilter") // a baseline needs it, and all fabrics must pay the same for it
	c := nodesOf(tb, text)
	c.fabric.StopCapture()
	for _, m := range c.nodes() {
		// On Linux, each thread has a priority of its own.
		threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", m.ovs.PID()))
		for _, thread := range threads {
			id, bad := strconv.Atoi(thread.Name())
			err = errors.Join(err, bad, unix.Setpriority(unix.PRIO_PROCESS, id, -10))
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
	return c
}

// serve starts the servers, and routes the addresses of outside and the external IP.
func (t *testbed) serve(tb testing.TB) {
	for _, s := range t.hosts {
		script(tb, s, "echo 32768 60999 >/proc/sys/net/ipv4/ip_local_port_range")
	}
	for _, node := range t.nodes {
		script(tb, node, "ip route add %s via 172.18.0.101", outside)
	}
	script(tb, t.hosts["ext"], "ethtool -K eth0 tx on; ip route add local %s dev lo; ip route add %s via 172.18.0.11",
		outside, externalIP)
	serveLoad(tb, t.hosts["ext"])
	for _, p := range testbedPods {
		if p.app != "" {
			serveLoad(tb, t.hosts[p.name])
		}
	}
}

// script runs shell commands in a namespace, or in that of the test if s is nil.
func script(tb testing.TB, s *space.Space, format string, args ...any) (out string) {
	tb.Helper()
	var err error
	if command := []string{"sh", "-ec", fmt.Sprintf(format, args...)}; s == nil {
		err = space.Command("", command...)
	} else {
		out, err = s.Run(command...)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return out
}

// doSteps runs lines of a scenario that act on nodes.
func doSteps(tb testing.TB, c *cluster, lines ...string) {
	tb.Helper()
	for _, line := range lines {
		step, err := lang.ParseStep(line)
		if err == nil {
			_, err = c.Do(step)
		}
		if err != nil {
			tb.Fatalf("%s: %v", line, err)
		}
	}
}

// change changes objects in the API.
func change(tb testing.TB, c *cluster, do func(*kube.Cluster) error) {
	tb.Helper()
	if err := c.do(do); err != nil {
		tb.Fatal(err)
	}
}

// applyManifest applies objects and settles.
func applyManifest(tb testing.TB, c *cluster, manifest string) {
	tb.Helper()
	change(tb, c, func(k *kube.Cluster) error {
		_, err := k.Apply([]byte(manifest), "load.yaml")
		return err
	})
	doSteps(tb, c, "settle")
}

// upcalls returns how many packets have missed the flow caches of all nodes.
func (t *testbed) upcalls(tb testing.TB) (sum int) {
	if t.cluster == nil {
		return 0
	}
	for _, m := range t.cluster.nodes() {
		text, err := m.ovs.Call("dpctl/show")
		_, count, _ := strings.Cut(text, " missed:")
		var missed int
		if _, bad := fmt.Sscan(count, &missed); err != nil || bad != nil {
			tb.Fatalf("dpctl/show on %s: %q: %v", m.name, text, err)
		}
		sum += missed
	}
	return sum
}

// entries returns the number of conntrack entries on all nodes.
func (t *testbed) entries(tb testing.TB) (sum int) {
	for _, node := range t.nodes {
		text := script(tb, node, "cat /proc/sys/net/netfilter/nf_conntrack_count")
		count, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil {
			tb.Fatal(err)
		}
		sum += count
	}
	return sum
}

// switchTime returns the processor time that ovs-vswitchd has used on all nodes.
func (t *testbed) switchTime(tb testing.TB) (sum time.Duration) {
	for _, m := range t.cluster.nodes() {
		sum += processorTime(tb, m.ovs.PID())
	}
	return sum
}

// processorTime returns the processor time that a process has used.
func processorTime(tb testing.TB, pid int) time.Duration {
	var used unix.Timespec
	clock := ^int32(pid)<<3 | 2 // as clock_getcpuclockid(3) computes it
	if err := unix.ClockGettime(clock, &used); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(used.Nano())
}
