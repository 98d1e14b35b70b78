//go:build linux

package operator

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/e2e/machine/link"
	"towtank/internal/peer"
	"towtank/internal/remote"
	"towtank/lib/version"
)

// Helm upgrades the last release, rolls back and upgrades again. Meanwhile a Pod
// dials a Pod, a Service and, through an Egress, the outside host, which dials a node port. No new or open connection
// may be lost. Up to two may need a second SYN, but only while a node's links change.
func TestUpgrade(t *testing.T) {
	c := newShop(t, "web")
	images := "kubectl -n kube-system get pods -l app.kubernetes.io/name=towtank -o jsonpath={..containers[*].image}"
	c.Expect(c.run(images)).NotTo(ContainSubstring(version.Image), "make cluster RELEASE=… installs a release")
	released := strings.Fields(c.run(images))[0]
	egress := netip.MustParseAddr("192.168.77.151")
	c.apply(fmt.Sprintf(`{apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: shop},
  spec: {ipRanges: [{start: %s, end: %[1]s}], nodeSelector: {}}}
---
{apiVersion: crd.antrea.io/v1beta1, kind: Egress, metadata: {name: shop},
  spec: {appliedTo: {podSelector: {matchLabels: {app: client}}}, externalIPPool: shop, egressIP: %[1]s}}`, egress))
	t.Cleanup(func() { c.run("kubectl delete egress/shop externalippool/shop") })

	api, err := remote.Connect("", "")
	c.Expect(err).NotTo(HaveOccurred())
	client, _, err := api.Peer("shop", "client")
	c.Expect(err).NotTo(HaveOccurred())
	web, _, err := api.Peer("shop", "web")
	c.Expect(err).NotTo(HaveOccurred())
	node1 := netip.MustParseAddr("192.168.77.1")
	outside, here, err := api.Here(node1)
	c.Expect(err).NotTo(HaveOccurred())
	for _, p := range []*peer.Client{web, outside} {
		c.Expect(p.Serve(peer.Port{Proto: "tcp", Port: 8080, Name: "server"})).To(Succeed())
	}
	nodePort, _ := strconv.Atoi(c.run("kubectl -n shop get service web -o jsonpath={.spec.ports[0].nodePort}"))
	streams := []*stream{
		{name: "Pod", from: client, to: c.address("pod/web", ".status.podIP"), port: 8080},
		{name: "Service", from: client, to: c.address("service/web", ".spec.clusterIP"), port: 80},
		{name: "Egress", from: client, to: here, port: 8080, wantSource: egress},
		{name: "node port", from: outside, to: node1, port: uint16(nodePort)},
	}
	for _, s := range streams {
		// Kubelet may take two minutes to bring the agents the key of their gossip.
		c.Eventually(s.dial, 3*time.Minute, time.Second).Should(Succeed(), s.name)
	}
	stop := make(chan struct{})
	var links link.Changes
	for _, node := range []string{"towtank-node1", "towtank-node2"} {
		c.Expect(links.WatchLinks(node, t.Context().Done())).To(Succeed())
	}
	var all sync.WaitGroup
	for _, s := range streams {
		all.Go(func() { s.run(stop, &links) })
	}
	end := sync.OnceFunc(func() { close(stop); all.Wait() })
	defer end()

	upgrade := "helm upgrade towtank " + cache + "/dist/towtank-" + version.Release + ".tgz -f ../values.yaml"
	for _, step := range []struct{ command, image string }{
		{upgrade, version.Image},
		{"helm rollback towtank 1", released},
		{upgrade, version.Image},
	} {
		t.Log(time.Now().Format(time.TimeOnly), step.command)
		c.run(step.command + " -n kube-system")
		c.run("kubectl -n kube-system rollout status --timeout=5m daemonset/towtank-agent " +
			"deployment/towtank-controller")
		c.Eventually(c.run, 2*time.Minute, time.Second).WithArguments(images).
			Should(MatchRegexp(`^(%s ?)+$`, step.image))
		c.Expect(c.run("towtank check")).To(ContainSubstring(step.image + " on 2 of 2 nodes"))
	}

	end()
	retries := 0
	for _, s := range streams {
		t.Logf("%s: %d new connections with retries at %v, and as many requests on an open one", s.name, s.rounds,
			s.retries)
		c.Expect(s.rounds).To(BeNumerically(">", 0))
		c.Expect(s.lost).To(BeEmpty(), s.name)
		retries += len(s.retries)
	}
	c.Expect(retries).To(BeNumerically("<=", maxRetries), "retries")
}

type stream struct {
	name           string
	from           *peer.Client
	to, wantSource netip.Addr
	port           uint16

	rounds  int
	retries []string // the times of the dropped SYNs
	lost    []error
}

func (s *stream) flow() peer.Flow {
	return peer.Flow{Proto: "tcp", To: s.to, Port: s.port, Token: fmt.Sprint("t", s.rounds)}
}

func (s *stream) checkResult(r peer.Result, err error) error {
	wrongSource := s.wantSource.IsValid() && r.Source != s.wantSource
	if err == nil && (r.Verdict != peer.OK || wrongSource) {
		err = fmt.Errorf("%s: %s, seen as %s %s", time.Now().Format(time.TimeOnly), r.Verdict, r.Source, r.Note)
	}
	return err
}

func (s *stream) dial() error { return s.checkResult(s.from.Dial(s.flow())) }

const (
	// dialInterval is the time between two connections of a stream. A successful connection takes less.
	dialInterval = 50 * time.Millisecond
	// maxRetries applies to all streams together, so that an outage of all of them fails the test.
	maxRetries = 2
)

// dialWithRetry opens a connection, and retries once if it was dropped while a node's links changed, as TCP would after
// a second. Such drops are a limit of the userspace datapath (docs/reference/nodes.md), and a link change by any other
// program causes them too.
func (s *stream) dialWithRetry(links *link.Changes) error {
	began := time.Now()
	r, err := s.from.Dial(s.flow())
	if err == nil && r.Verdict == peer.Drop && links.MayHaveDropped(began, began.Add(dialInterval)) {
		s.retries = append(s.retries, began.Format("15:04:05.000"))
		return s.dial()
	}
	return s.checkResult(r, err)
}

func (s *stream) run(stop <-chan struct{}, links *link.Changes) {
	note := func(what string, err error) {
		if err != nil {
			s.lost = append(s.lost, fmt.Errorf("%s connection: %w", what, err))
		}
	}
	open, first, err := s.from.Open(s.flow())
	note("the open", s.checkResult(first, err))
	for tick := time.Tick(dialInterval); ; s.rounds++ {
		select {
		case <-stop:
			return
		case <-tick:
			note("a new", s.dialWithRetry(links))
			note("the open", s.checkResult(s.from.Send(open, s.flow())))
		}
	}
}
