//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"towtank/agent/boundary"
	"towtank/e2e/machine/space"
	"towtank/e2e/machine/vswitchd"
	"towtank/internal/peer"
	"towtank/sim/kubelet"
)

// podsAtOnce is how many Pods are added to a node concurrently. It is close to the kubelet's default maxPods of 110.
const podsAtOnce = 100

// BenchmarkPodsAtOnce measures the latency of 100 concurrent CNI ADDs on one node, in existing namespaces. It then
// checks that each Pod reaches its neighbour. The baseline is a shell script that concurrently gives the same
// namespaces a link, an address, a route and a port on an Open vSwitch without an agent.
func BenchmarkPodsAtOnce(b *testing.B) {
	c := nodesOf(b,
		fmt.Sprintf("nodes n1\nfor I in 1..%d {\n  pod default/p$I node=n1 add=no\n}\nsettle\n", podsAtOnce))
	pods := make([]*sandbox, podsAtOnce)
	for i := range pods {
		pods[i] = newBenchSandbox(b, c, i+1)
	}
	bare := newBareNode(b, c)
	var added, wired []time.Duration
	for b.Loop() {
		added = append(added, timeConcurrently(b, pods, func(i int) error {
			r := c.containers.call(c.machine("n1"), boundary.CNIAdd, pods[i], nil)
			if r.Err != nil {
				return r.Err
			}
			pods[i].Result = r.Result
			return nil
		})...)
		b.StopTimer()
		reachNeighbours(b, pods, "tcp", func(i int) netip.Addr { return pods[i].Addresses()[0] })
		timeConcurrently(b, pods, func(i int) error {
			r := c.containers.call(c.machine("n1"), boundary.CNIDel, pods[i], nil)
			if r.Err != nil {
				return r.Err
			}
			pods[i].Result = nil
			return nil
		})
		wired = append(wired, timeConcurrently(b, pods, func(i int) error { return bare.connect(i, pods[i]) })...)
		if err := bare.sh("ovs-ofctl add-flow " + bareBridge + " actions=normal"); err != nil {
			b.Fatal(err)
		}
		reachNeighbours(b, pods, "icmp", bare.address) // TCP would need checksum offload turned off, as an agent does
		if err := bare.sh("ovs-ofctl del-flows " + bareBridge); err != nil {
			b.Fatal(err)
		}
		timeConcurrently(b, pods, func(i int) error { return bare.disconnect(i) })
		b.StartTimer()
	}
	slices.Sort(added)
	slices.Sort(wired)
	b.ReportMetric(0, "ns/op")
	for _, percent := range []int{50, 99} {
		add := percentile(added, percent)
		floor := percentile(wired, percent)
		b.ReportMetric(add.Seconds()*1000, fmt.Sprintf("add-ms-p%d", percent))
		b.ReportMetric(floor.Seconds()*1000, fmt.Sprintf("bare-ms-p%d", percent))
		b.ReportMetric(float64(add)/float64(floor), fmt.Sprintf("add/bare-p%d", percent))
	}
}

// percentile returns the given percentile of d, which must be sorted.
func percentile(d []time.Duration, percent int) time.Duration {
	return d[min(len(d)*percent/100, len(d)-1)]
}

// newBenchSandbox creates the namespace of Pod number i and starts its servers, without a CNI ADD.
func newBenchSandbox(b *testing.B, c *cluster, i int) *sandbox {
	s := &sandbox{ID: fmt.Sprintf("bench-%d", i), Pod: fmt.Sprintf("default/p%d", i), Node: "n1",
		Ifname: boundary.FirstInterface}
	sp, err := space.New(c.prefix + s.ID)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(sp.Close)
	if err := errors.Join(sp.StartPeer(c.programs.peer), c.serve(sp, s.Pod, kubelet.Served(nil))); err != nil {
		b.Fatal(err)
	}
	s.Net = &podNetns{ready: make(chan struct{}), space: sp}
	close(s.Net.ready)
	return s
}

// timeConcurrently calls f for all Pods concurrently, and returns the time from the common start to the end of each
// call.
func timeConcurrently(b *testing.B, pods []*sandbox, f func(i int) error) []time.Duration {
	b.Helper()
	took := make([]time.Duration, len(pods))
	errs := make([]error, len(pods))
	var all sync.WaitGroup
	began := time.Now()
	for i := range pods {
		all.Go(func() {
			errs[i] = f(i)
			took[i] = time.Since(began)
		})
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		b.Fatal(err)
	}
	return took
}

// reachNeighbours checks that each Pod can connect to the next one.
func reachNeighbours(b *testing.B, pods []*sandbox, proto string, address func(i int) netip.Addr) {
	b.Helper()
	var silent []string
	for i, p := range pods {
		next := (i + 1) % len(pods)
		r, err := p.Net.space.Peer.Dial(peer.Flow{Proto: proto, To: address(next), Port: defaultPort,
			Token: fmt.Sprint("n", i)})
		if err != nil {
			b.Fatal(err)
		}
		if r.Verdict != peer.OK || (proto == "tcp" && r.Name != pods[next].Pod) {
			silent = append(silent, fmt.Sprintf("%s to %s at %s: %s %s %s", p.Pod, pods[next].Pod, address(next),
				r.Verdict, r.Name, r.Note))
		}
	}
	if len(silent) > 0 {
		b.Fatalf("%d of %d Pods do not reach their neighbour:\n%s", len(silent), len(pods),
			strings.Join(silent, "\n"))
	}
}

// bareNode is a namespace with an Open vSwitch, but without an agent. Its bridge forwards nothing until all Pods are
// connected, because a learning switch would flood each Pod's broadcasts to all others, and slow the baseline down.
type bareNode struct {
	c     *cluster
	space *space.Space
	ovs   *vswitchd.Server
}

// bareBridge is the bridge of a bareNode. It has the Pods' gateway address.
const bareBridge = "br0"

func newBareNode(b *testing.B, c *cluster) *bareNode {
	s, err := space.New(c.prefix + "bare")
	if err != nil {
		b.Fatal(err)
	}
	n := &bareNode{c: c, space: s}
	b.Cleanup(func() {
		if n.ovs != nil {
			n.ovs.Close()
		}
		s.Close()
	})
	forwards, err := datapathType()
	if err == nil {
		err = s.Do(func() (err error) {
			n.ovs, err = vswitchd.StartReal()
			return err
		})
	}
	if err == nil {
		err = n.sh(fmt.Sprintf(`ovs-vsctl add-br %[1]s -- set bridge %[1]s datapath_type=%[2]s fail_mode=secure
ip addr add 10.11.0.1/24 dev %[1]s
ip link set %[1]s up`, bareBridge, forwards))
	}
	if err != nil {
		b.Fatal(err)
	}
	return n
}

// sh runs a shell script on the node. Several scripts can run concurrently.
func (n *bareNode) sh(script string) error {
	p, err := n.space.Start([]string{"OVS_RUNDIR=" + n.ovs.Dir()}, nil, nil, "sh", "-ec", script)
	if err != nil {
		return err
	}
	<-p.Ended
	if p.Err != nil {
		return fmt.Errorf("%s: %w: %s", script, p.Err, p.Log)
	}
	return nil
}

func (n *bareNode) address(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 11, 0, byte(i + 2)}) }

// connect does the minimum work of a CNI ADD with shell commands.
func (n *bareNode) connect(i int, s *sandbox) error {
	return n.sh(fmt.Sprintf(`ip link add veth%[1]d type veth peer name eth0 netns %[2]s
ip -n %[2]s addr add %[3]s/24 dev eth0
ip -n %[2]s link set eth0 up
ip -n %[2]s route add default via 10.11.0.1
ip link set veth%[1]d up
ovs-vsctl --retry add-port %[4]s veth%[1]d`, i, s.Net.space.Name, n.address(i), bareBridge))
}

func (n *bareNode) disconnect(i int) error {
	return n.sh(fmt.Sprintf("ovs-vsctl --retry del-port %s veth%[2]d\nip link del veth%[2]d", bareBridge, i))
}
