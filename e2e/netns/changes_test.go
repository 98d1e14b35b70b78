//go:build linux

package netns

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"towtank/sim/kube"
)

// serversPolicy lets the Pod client and all outside clients reach the servers. Its argument is a further range of
// ports, whose change makes the agents rewrite the rule.
const serversPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: servers}
spec:
  podSelector: {matchExpressions: [{key: app, operator: In, values: [local, remote]}]}
  ingress:
  - from: [{podSelector: {matchLabels: {name: client}}}, {ipBlock: {cidr: 0.0.0.0/0, except: [10.10.1.8/29]}}]
    ports: [{port: 9000}, {port: 7000, endPort: %d}]
`

// overlappingPolicy allows nothing that the others do not allow, so it may come and go.
const overlappingPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: overlapping}
spec:
  podSelector: {matchExpressions: [{key: app, operator: In, values: [local, remote]}]}
  ingress: [{from: [{podSelector: {matchLabels: {name: client}}}], ports: [{port: 9000}]}]
`

// TestLoadChanges keeps connections going on the kernel's datapath while the cluster changes. No allowed connection may
// fail, and no forbidden one may pass. An allowed connection has less time than TCP waits before it repeats a SYN, so a
// short outage shows too.
func TestLoadChanges(t *testing.T) {
	bed := newTestbed(t)
	c := bed.cluster
	hosts := bed.hosts
	allowed := map[string]load{
		"Pod to Pod":       {from: hosts["client"], to: always("10.10.2.21:9000")},
		"local ClusterIP":  {from: hosts["client"], to: clusterIPs(groupLocal, 80)},
		"remote ClusterIP": {from: hosts["client"], to: clusterIPs(groupRemote, 80)},
		"NodePort":         {from: hosts["ext"], to: always(plainNodePort), source: newAddresses()},
		"egress policy":    {from: hosts["restricted"], to: always("198.19.0.1:9000")},
	}
	forbidden := map[string]load{
		"local Pod":        {from: hosts["egress-local"], to: always("10.10.1.21:9000")},
		"remote ClusterIP": {from: hosts["egress-local"], to: clusterIPs(groupRemote, 80)},
		"outside":          {from: hosts["restricted"], to: always("172.18.0.101:9000")},
	}
	for name, l := range forbidden {
		if err := l.run(1, 0); err != nil {
			t.Fatalf("%s, without policies: %v", name, err)
		}
	}
	applyManifest(t, c, largeNetworkPolicy+"---\n"+fmt.Sprintf(serversPolicy, 7001))

	traffic := &background{t, map[string]*atomic.Int64{}}
	for name, l := range allowed {
		l.timeout = 950 * time.Millisecond
		traffic.repeat("allowed: "+name, func() error { return l.run(batchConnections, 0) })
	}
	for name, l := range forbidden {
		l.timeout = 250 * time.Millisecond
		traffic.repeat("forbidden: "+name, l.expectDropped)
	}
	traffic.repeat("requests on open connections", keepOpen(t, allowed["remote ClusterIP"]))

	for round := range 4 {
		node := fmt.Sprint("n", round%2+1)
		app := []string{"local", "remote"}[round%2]
		pod := fmt.Sprint("extra", round)
		traffic.after("a new endpoint", func() { addServer(t, c, pod, node, app) })
		traffic.after("an unready endpoint", func() { setServing(t, c, app+"2", false) })
		traffic.after("a changed and a new policy", func() {
			applyManifest(t, c, fmt.Sprintf(serversPolicy, 7100+round)+"---\n"+overlappingPolicy)
		})
		traffic.after("a restart of the agent on "+node, func() { doSteps(t, c, "agent "+node+" restart", "settle") })
		traffic.after("changes while the agent on "+node+" was down", func() {
			doSteps(t, c, "agent "+node+" kill")
			change(t, c, func(k *kube.Cluster) error {
				return errors.Join(k.Delete(kube.KindNetworkPolicy, "default", "overlapping"),
					k.SetPodReady("default", app+"2", true))
			})
			doSteps(t, c, "pod-ready default/"+app+"2 true", "agent "+node+" start", "settle")
		})
		traffic.after("a drained endpoint", func() { setServing(t, c, pod, false) })
		traffic.after("a deleted Pod", func() {
			change(t, c, func(k *kube.Cluster) error { return k.RemovePod("default", pod) })
			doSteps(t, c, "settle")
		})
	}
}

// addServer starts a Pod that becomes an endpoint once it listens. The Pod declares another port, because its peer
// would otherwise listen on the target port of the Services.
func addServer(t *testing.T, c *cluster, name, node, app string) {
	doSteps(t, c, fmt.Sprintf("pod default/%s node=%s ready=false", name, node))
	applyManifest(t, c, fmt.Sprintf("{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {app: %s}},\n"+
		"  spec: {nodeName: %s, containers: [{name: a, image: a, ports: [{containerPort: 8080}]}]}}", name, app, node))
	serveLoad(t, podOf(t, c, "default/"+name).space)
	setServing(t, c, name, true)
}

func setServing(t *testing.T, c *cluster, pod string, ready bool) {
	doSteps(t, c, fmt.Sprintf("pod-ready default/%s %t", pod, ready))
	setReady(t, c, pod, ready)
	doSteps(t, c, "settle")
}

// batchConnections is how many connections each kind of traffic opens at once.
const batchConnections = 8

// expectDropped opens a batch of connections, and returns an error unless all time out.
func (l load) expectDropped() error {
	conns, err := l.sockets(batchConnections)
	errs := make([]error, len(conns))
	var all sync.WaitGroup
	for i, c := range conns {
		all.Go(func() {
			if err := l.once(c, 0); err == nil {
				errs[i] = fmt.Errorf("a connection to %s passed", c.to)
			} else if !os.IsTimeout(err) {
				errs[i] = err
			}
		})
	}
	all.Wait()
	return errors.Join(append(errs, err)...)
}

// keepOpen opens a batch of connections, and returns a function that sends a request on each.
func keepOpen(t *testing.T, l load) func() error {
	conns, err := l.sockets(batchConnections)
	for _, c := range conns {
		t.Cleanup(c.close)
		err = errors.Join(err, c.connect())
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() error {
		for _, c := range conns {
			if _, err := c.request(0, 5*time.Second); err != nil {
				return err
			}
		}
		return nil
	}
}

// background is traffic that runs until the end of a test.
type background struct {
	t       *testing.T
	batches map[string]*atomic.Int64
}

// repeat runs a batch every 100 ms.
func (b *background) repeat(name string, batch func() error) {
	count := &atomic.Int64{}
	ended := make(chan struct{})
	b.batches[name] = count
	go func() {
		defer close(ended)
		for tick := time.Tick(100 * time.Millisecond); b.t.Context().Err() == nil; <-tick {
			if err := batch(); err != nil {
				b.t.Errorf("%s: %v", name, err)
			}
			count.Add(1)
		}
	}()
	b.t.Cleanup(func() {
		<-ended
		b.t.Logf("%s: %d", name, count.Load()*batchConnections)
	})
}

// after runs step, and waits until each kind of traffic has run a whole batch that began after it.
func (b *background) after(what string, step func()) {
	step()
	want := map[string]int64{}
	for name, count := range b.batches {
		want[name] = count.Load() + 2
	}
	for name, count := range b.batches {
		for count.Load() < want[name] { // each batch has a timeout
			time.Sleep(20 * time.Millisecond)
		}
	}
	if b.t.Failed() {
		b.t.Fatal("this happened during or after", what)
	}
}
