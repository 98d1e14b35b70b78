//go:build linux

package netns

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/e2e/machine/space"
)

// BenchmarkDatapath compares a Service between two Pods on one node with a minimal baseline: veth pairs to a router
// namespace with one nftables DNAT rule. It reports Towtank's figures divided by the baseline's. Both use the same
// client and server, whose own work is part of both figures. make bench-kernel runs it in a guest.
func BenchmarkDatapath(b *testing.B) {
	if !onKernel() {
		b.Skip("for the kernel's datapath: make bench-kernel")
	}
	c := nodesOf(b,
		"nodes n1\npod default/a node=n1\npod default/b node=n1 app=b\napply s.yaml\nsettle\n"+`-- s.yaml --
apiVersion: v1
kind: Service
metadata: {name: bench}
spec: {clusterIP: 10.96.0.99, selector: {app: b}, ports: [{port: 80, targetPort: 9000}]}
`)
	const service = "10.96.0.99:80"
	client, server := plainRouter(b, c)
	clients := [2]*space.Space{podOf(b, c, "default/a").space, client}
	serveRequests(b, podOf(b, c, "default/b").space)
	serveRequests(b, server)
	loads := []struct {
		unit                         string
		connections, requests, bytes int
	}{{"throughput/veth", 1, 256, 1 << 18}, {"round-trip/veth", 1, 2000, 1}, {"connection/veth", 300, 1, 1}}
	took := make([][2]time.Duration, len(loads))
	for b.Loop() {
		for i, l := range loads {
			for side, from := range clients {
				err := request(from, service, 1, 1, 1) // warms up the neighbour and flow caches
				began := time.Now()
				if err := errors.Join(err, request(from, service, l.connections, l.requests, l.bytes)); err != nil {
					b.Fatal(err)
				}
				took[i][side] += time.Since(began)
			}
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(took[0][1])/float64(took[0][0]), loads[0].unit) // a rate
	for i := 1; i < len(loads); i++ {
		b.ReportMetric(float64(took[i][0])/float64(took[i][1]), loads[i].unit)
	}
}

// BenchmarkDatapathEgressRate sends TCP through an Egress with a small burst, and reports the payload's share of the
// rate. The kernel meters an offloaded packet as a whole, so that a bucket of only that burst starves the sender.
func BenchmarkDatapathEgressRate(b *testing.B) {
	if !onKernel() {
		b.Skip("for the kernel's datapath: make bench-kernel")
	}
	c := nodesOf(b,
		"nodes n1\nexternal ext\npod default/a node=n1 app=a\napply e.yaml\nsettle\n"+`-- e.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.50}], nodeSelector: {}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: a}
spec:
  appliedTo: {podSelector: {matchLabels: {app: a}}}
  externalIPPool: pool
  bandwidth: {rate: 10M, burst: 500k}
`)
	const rate, bytes = 10e6, 10 << 20
	ext := c.external("ext")
	serveRequests(b, ext.space)
	for b.Loop() {
		if err := request(podOf(b, c, "default/a").space, ext.addrs[0].String()+":9000", 1, 1, bytes); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(b.N)*bytes*8/b.Elapsed().Seconds()/rate, "throughput/rate")
}

// plainRouter creates a client and a server namespace, and between them a router that applies DNAT to the Service's
// address.
func plainRouter(b *testing.B, c *cluster) (client, server *space.Space) {
	var all [3]*space.Space
	for i, name := range []string{"client", "server", "router"} {
		s, err := space.New(c.prefix + "plain-" + name)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(s.Close)
		all[i] = s
	}
	const script = `n=0
for end in "$0" "$1"; do
  n=$((n + 1))
  ip link add v$n mtu 1450 up type veth peer name eth0 mtu 1450 netns $end
  ip addr add 10.0.$n.1/24 dev v$n
  ip -n $end link set eth0 up
  ip -n $end addr add 10.0.$n.2/24 dev eth0
  ip -n $end route add default via 10.0.$n.1
done
echo 1 >/proc/sys/net/ipv4/ip_forward
nft 'add table ip t; add chain ip t c { type nat hook prerouting priority -100; }
  add rule ip t c ip daddr 10.96.0.99 tcp dport 80 dnat to 10.0.2.2:9000'`
	if _, err := all[2].Run("sh", "-ec", script, all[0].Name, all[1].Name); err != nil {
		b.Fatal(err)
	}
	return all[0], all[1]
}

// serveRequests starts a TCP server on port 9000. Each request ends with a byte 1, and the reply is that byte.
func serveRequests(b *testing.B, s *space.Space) {
	var l net.Listener
	if err := s.Do(func() (err error) { l, err = net.Listen("tcp4", ":9000"); return err }); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = l.Close() })
	go func() {
		buffer := make([]byte, 1<<18)
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			for n, err := c.Read(buffer); err == nil; n, err = c.Read(buffer) {
				if buffer[n-1] == 1 {
					_, _ = c.Write(buffer[n-1 : n]) // the client detects a missing reply
				}
			}
			_ = c.Close()
		}
	}()
}

// request opens the given number of connections one after another, and sends requests of the given size on each.
func request(from *space.Space, to string, connections, requests, bytes int) error {
	text := make([]byte, bytes)
	text[bytes-1] = 1
	return from.Do(func() error {
		for range connections {
			c, err := net.DialTimeout("tcp4", to, 10*time.Second)
			if err != nil {
				return err
			}
			err = c.SetDeadline(time.Now().Add(time.Minute))
			for i := 0; i < requests && err == nil; i++ {
				if _, err = c.Write(text); err == nil {
					_, err = io.ReadFull(c, text[bytes-1:])
				}
			}
			if err := errors.Join(err, c.Close()); err != nil {
				return err
			}
		}
		return nil
	})
}

// BenchmarkDatapathFlowLog makes connections through a Service on two nodes in turn, of which one has flowLog: all. It
// reports that node's connections per second divided by the other's: during the burst, in which each connection is
// recorded, and after it, when the meter limits the records.
func BenchmarkDatapathFlowLog(b *testing.B) {
	if !onKernel() {
		b.Skip("for the kernel's datapath: make bench-kernel")
	}
	const service = "10.96.0.99:80"
	var clusters [2]*cluster
	for i, mode := range []string{"off", "all"} {
		clusters[i] = nodesOf(b, "option flowLog="+mode+`
nodes n1
pod default/a node=n1
pod default/b node=n1 app=b
apply s.yaml
settle
-- s.yaml --
apiVersion: v1
kind: Service
metadata: {name: bench}
spec: {clusterIP: 10.96.0.99, selector: {app: b}, ports: [{port: 80, targetPort: 9000}]}
`)
		serveRequests(b, podOf(b, clusters[i], "default/b").space)
		// Each round leaves 4,000 of the client's ports in TIME_WAIT.
		morePorts := func() error { return space.Sysctl("net/ipv4/ip_local_port_range", "20000 65000") }
		if err := podOf(b, clusters[i], "default/a").space.Do(morePorts); err != nil {
			b.Fatal(err)
		}
	}
	phases := [...]int{700, 3000} // connections
	var took [len(phases)][2]time.Duration
	var page flowrecord.Page
	for b.Loop() {
		for side, c := range clusters {
			from := podOf(b, c, "default/a").space
			var err error
			for i, connections := range phases {
				// At first this fills the caches. Later it uses up the rest of the burst.
				err = errors.Join(err, request(from, service, 1+300*i, 1, 1))
				began := time.Now()
				err = errors.Join(err, request(from, service, connections, 1, 1))
				took[i][side] += time.Since(began)
			}
			if err == nil { // this waits for the last reports, whose work would otherwise slow the other side
				page, err = c.Connections("n1", flowrecord.Query{Last: -1})
			}
			if err != nil {
				b.Fatal(err)
			}
		}
	}
	ratio := func(phase int) float64 { return float64(took[phase][0]) / float64(took[phase][1]) }
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(ratio(0), "burst/plain")
	b.ReportMetric(ratio(1), "logged/plain")
	b.ReportMetric(float64(b.N*phases[1])/took[1][0].Seconds(), "plain-connections/s")
	b.ReportMetric(float64(page.Next), "records")
	b.ReportMetric(float64(page.Lost), "lost")
	if page.Next == 0 || ratio(1) < 0.9 {
		b.Errorf("with %d records the node makes %.2f of the other's connections, want 0.9", page.Next, ratio(1))
	}
}
