//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	. "github.com/onsi/gomega"

	"towtank/internal/peer"
	"towtank/lib/version"
)

// maxSilence is the longest that an open connection may go without a reply. Emulated nodes stall for seconds, but an
// agent is down for much longer while it is replaced.
const maxSilence = 15 * time.Second

// upgrade installs the earlier release and upgrades it with helm upgrade --wait, while connections are open.
func (o *operator) upgrade() {
	charts, _ := filepath.Glob(filepath.Join(os.Getenv(releaseVariable), "towtank-*.tgz"))
	o.Expect(charts).To(HaveLen(1))
	o.useNftables() // so that this step can run alone
	o.run("helm install towtank %s -n kube-system --wait --timeout %s", charts[0], waitTimeout)
	const (
		pods   = "kubectl -n kube-system get pods -l app.kubernetes.io/component=%s -o jsonpath={%s}"
		images = "..status.containerStatuses[*].image"
	)
	earlier := strings.Fields(o.run(pods, "agent", images))[0]
	o.Expect(earlier).NotTo(HaveSuffix(version.Image))
	switches := o.run(pods, "ovs", "..containerID")
	o.createShop(strings.TrimPrefix(earlier, "docker.io/library/"))
	o.awaitKubeProxy("nftables")
	o.addEgress()
	o.addPolicy()

	open := []path{
		{from: "client2", to: "web1"}, {from: "client2", to: "svc/web1"}, {from: "client2", to: "svc/web2"},
		{from: "client1", to: "outside"}, {from: "client2", to: "outside"}, {from: "node1", to: "client2"},
		{from: "outside", to: "node2:30003"}, {from: "outside", to: "node2:8082"},
	}
	stop := make(chan struct{})
	var all sync.WaitGroup
	end := sync.OnceFunc(func() {
		close(stop)
		all.Wait()
	})
	defer end()
	for _, p := range open {
		conn := o.open(p)
		all.Go(func() { o.keepAlive(p, conn, stop) })
	}
	all.Go(func() {
		o.keepDenied(stop, path{from: "client1", to: "web1"}, path{from: "client1", to: "web2"},
			path{from: "web2", to: "outside"})
	})
	const checksum = "sha256sum /usr/lib/cni/towtank-cni"
	plugin := o.runOn(nodes[0], checksum)
	began := time.Now()
	o.run("helm upgrade towtank %s -n kube-system --reset-values --wait --timeout %s", chart, waitTimeout)
	// Helm 3 does not wait for the last Pod of a DaemonSet.
	o.run("kubectl -n kube-system rollout status daemonset/towtank-agent --timeout=%s", waitTimeout)
	for _, n := range nodes {
		o.Expect(o.runOn(n, checksum)).NotTo(Equal(plugin), "the plugin in /usr/lib/cni is replaced")
	}
	o.t.Logf("helm upgrade from %s took %s", earlier, time.Since(began).Round(time.Second))
	both := ConsistOf(HaveSuffix(version.Image), HaveSuffix(version.Image))
	o.Expect(strings.Fields(o.run(pods, "agent", images))).To(both)
	o.startDNS() // the new agents can set up a Pod
	end()

	o.Expect(o.run(pods, "ovs", "..containerID")).To(Equal(switches), "Open vSwitch keeps running")
	for _, p := range open {
		o.Expect(o.probe(p).Verdict).To(Equal(peer.OK), "a new connection, %s", p)
	}
	o.Expect(o.probe(path{from: "client1", to: "outside"}).Source).To(Equal(egressIP))
	o.Expect(o.probe(path{from: "client1", to: "web2"}).Verdict).To(Equal(peer.Drop), "the policy")
}

func (o *operator) open(p path) (conn uint64) {
	o.Eventually(func() (result peer.Result, err error) {
		_, flow := o.target(p)
		conn, result, err = o.hosts[p.from].peer.Open(flow)
		return result, err
	}).Should(HaveField("Verdict", peer.OK), "%s", p)
	return conn
}

// keepDenied dials paths in turn until stop is closed, and fails the test if a connection succeeds.
func (o *operator) keepDenied(stop <-chan struct{}, paths ...path) {
	for tries := 0; ; tries++ {
		select {
		case <-stop:
			o.t.Logf("%d connections that the policy denies were tried", tries)
			return
		case <-time.After(time.Second):
		}
		if p := paths[tries%len(paths)]; o.dial(p).Verdict == peer.OK {
			o.t.Errorf("%s: the policy was not enforced during the upgrade", p)
		}
	}
}

// keepAlive sends a request each second on an open connection. It returns at the first reply after stop is closed.
func (o *operator) keepAlive(p path, conn uint64, stop <-chan struct{}) {
	last := time.Now()
	replies := 0
	longest := time.Duration(0)
	for stopped := false; ; {
		select {
		case <-stop:
			stopped = true
		case <-time.After(time.Second):
		}
		_, flow := o.target(p)
		result, err := o.hosts[p.from].peer.Send(conn, flow)
		longest = max(longest, time.Since(last).Round(100*time.Millisecond))
		report := fmt.Sprintf("%s: %d replies, at most %s apart", p, replies, longest)
		switch {
		case err != nil || result.Verdict == peer.Reject || longest > maxSilence:
			o.t.Errorf("%s; then the connection was lost: %+v, %v", report, result, err)
			return
		case result.Verdict == peer.OK && stopped:
			o.t.Log(report)
			return
		case result.Verdict == peer.OK:
			last = time.Now()
			replies++
		}
	}
}
