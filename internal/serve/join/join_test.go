package join

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"k8s.io/client-go/rest"

	"towtank/agent/observe/flowrecord"
	"towtank/lib/slow"
	"towtank/scenarios/lang"
)

const pods = "/api/v1/namespaces/default/pods"

type fixture struct {
	*WithT
	*fakeAPI
	nodes *Nodes
	t     *testing.T
}

func joinFake(t *testing.T) *fixture {
	return joinWith(t, Options{OwnsControlPlane: true, LongRunning: true})
}

func joinWith(t *testing.T, o Options) *fixture {
	j := &fixture{WithT: NewWithT(t), fakeAPI: newFakeAPI(t), t: t}
	j.join(o)
	return j
}

func (j *fixture) join(o Options) {
	o.Nodes = []string{"n1", "n2"}
	o.Seed = 1
	j.SetDefaultEventuallyTimeout(time.Minute)
	config := &rest.Config{Host: j.URL, ContentConfig: rest.ContentConfig{ContentType: "application/json"}}
	var err error
	j.nodes, err = Start(j.t.Context(), config, o)
	j.Expect(err).NotTo(HaveOccurred())
	j.t.Cleanup(j.nodes.Stop)
}

func (j *fixture) create(name string) {
	j.must(j.t, "POST", pods, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"`+name+`","labels":{"app":"a"}},
		"spec":{"nodeName":"n1","containers":[{"name":"c","image":"c"}]}}`)
}

func (j *fixture) sync() { j.ExpectWithOffset(1, j.nodes.Sync(j.t.Context())).To(Succeed()) }

func (j *fixture) phase(name string) string { return j.field(pods+"/"+name, "status", "phase") }

// holdStatus calls cause, and returns once the resulting write of a Pod's status has reached the API server. The write
// blocks until release is called.
func (j *fixture) holdStatus(cause func()) (release func()) {
	arrived := make(chan struct{})
	released := make(chan struct{})
	hold := sync.OnceFunc(func() {
		close(arrived)
		<-released
	})
	j.intercept(func(r *http.Request) int {
		if strings.HasPrefix(r.URL.Path, pods) && strings.HasSuffix(r.URL.Path, "/status") {
			hold()
		}
		return 0
	})
	cause()
	j.Eventually(arrived).Should(BeClosed())
	return func() { close(released) }
}

func (j *fixture) queuedEventCount(key string) func() int {
	return func() int {
		j.nodes.mu.Lock()
		defer j.nodes.mu.Unlock()
		return len(j.nodes.pairs[objectID{"Pod", key}].queuedEvents)
	}
}

// On a busy machine, objects can change between a list and the watch that follows it.
func TestObjectsChangeBeforeTheWatchStarts(t *testing.T) {
	j := &fixture{WithT: NewWithT(t), fakeAPI: newFakeAPI(t), t: t}
	j.create("old")
	changePods := sync.OnceFunc(func() {
		j.must(t, "DELETE", pods+"/old", "")
		for i := range 8 {
			j.create(fmt.Sprint("p", i))
		}
	})
	j.intercept(func(r *http.Request) int {
		if r.URL.Path == "/api/v1/pods" && r.URL.Query().Has("watch") {
			changePods()
		}
		return 0
	})
	j.join(Options{OwnsControlPlane: true})
	j.Eventually(j.phase).WithArguments("p7").Should(Equal("Running"))
	j.sync()
	list, _, err := j.nodes.Manifests()
	j.Expect(string(list), err).To(ContainSubstring(`"name": "p0"`))
	j.Expect(string(list)).NotTo(ContainSubstring(`"name": "old"`))
}

func TestBothSidesChangeAPodDuringAWrite(t *testing.T) {
	j := joinFake(t)
	release := j.holdStatus(func() { j.create("a") })
	j.must(t, "PATCH", pods+"/a", `{"metadata":{"labels":{"new":"label"}}}`)
	j.Eventually(j.queuedEventCount("default/a")).Should(Equal(1))
	j.Expect(j.nodes.Do("pod-ready default/a false")).To(BeEmpty())
	release()
	j.sync()
	j.Expect(j.field(pods+"/a", "status", "conditions")).To(ContainSubstring("status:False type:Ready"))
	list, _, err := j.nodes.Manifests()
	j.Expect(string(list), err).To(ContainSubstring(`"new": "label"`))
}

func TestAPodIsReplacedDuringAWrite(t *testing.T) {
	j := joinFake(t)
	release := j.holdStatus(func() { j.create("a") })
	j.must(t, "DELETE", pods+"/a", "")
	j.create("a")
	j.Eventually(j.queuedEventCount("default/a")).Should(Equal(2))
	release()
	j.sync()
	j.Expect(j.field(pods+"/a", "status", "podIP")).To(Equal("10.10.1.3"), "the first Pod had 10.10.1.2")
}

func TestConcurrentClientsAndFailingWrites(t *testing.T) {
	j := joinFake(t)
	var requests atomic.Int32
	j.intercept(func(r *http.Request) int {
		if r.Method == "PATCH" && requests.Add(1)%3 == 0 {
			return http.StatusInternalServerError
		}
		return 0
	})
	var clients sync.WaitGroup
	for i := range 8 {
		clients.Go(func() {
			name := fmt.Sprint("p", i)
			j.create(name)
			_, _, err := j.nodes.Manifests()
			_, failed := j.nodes.Do("agent n2 restart")
			if err != nil || failed != nil {
				t.Error(err, failed)
			}
			j.must(t, "DELETE", pods+"/"+name, "")
			j.create(name)
		})
	}
	clients.Wait()
	for i := range 8 {
		j.Eventually(j.phase).WithArguments(fmt.Sprint("p", i)).Should(Equal("Running"))
	}
	j.intercept(nil)
	j.Expect(j.nodes.Leave()).To(Succeed())
	j.Expect(j.field("/api/v1/nodes", "items")).To(Equal("[]"))
}

func TestReadinessGates(t *testing.T) {
	j := joinFake(t)
	j.must(t, "POST", pods, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"},"spec":{"nodeName":"n1",
		"readinessGates":[{"conditionType":"example.com/gate"}],"containers":[{"name":"c","image":"c"}]}}`)
	j.sync()
	j.Expect(j.phase("a")).To(Equal("Running"))
	j.Expect(j.field(pods+"/a", "status", "conditions")).To(ContainSubstring("status:False type:Ready"))
	for _, status := range []string{"True", "False"} {
		j.must(t, "PATCH", pods+"/a", `{"status":{"conditions":[{"type":"example.com/gate","status":"`+status+`"}]}}`)
		j.sync()
		j.Expect(j.field(pods+"/a", "status", "conditions")).To(ContainSubstring("status:" + status + " type:Ready"))
	}
}

func TestThePodOfAJobRunsItsCommand(t *testing.T) {
	j := joinFake(t)
	j.must(t, "POST", pods, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a",
		"ownerReferences":[{"apiVersion":"batch/v1","kind":"Job","name":"j","uid":"j","controller":true}]},
		"spec":{"nodeName":"n1","restartPolicy":"OnFailure","containers":[{"name":"c","command":["curl","absent"]}]}}`)
	j.sync()
	j.Expect(j.phase("a")).To(Equal("Failed"))
}

func TestSyncReportsARejectedWrite(t *testing.T) {
	t.Parallel() // it waits for the retries
	j := joinFake(t)
	j.intercept(func(r *http.Request) int {
		if r.Method == "POST" && r.URL.Path == pods {
			return http.StatusForbidden
		}
		return 0
	})
	j.Expect(j.nodes.Do("pod default/a node=n1")).To(BeEmpty())
	j.Expect(j.nodes.Sync(t.Context())).To(MatchError(ContainSubstring("writing Pod default/a to the API server")))
}

// Options.Beside applies even while the cluster has no real node.
func TestThePluginWritesNothingBesideRealNodes(t *testing.T) {
	const pools = "/apis/crd.antrea.io/v1beta1/externalippools"
	for beside, status := range map[bool]string{false: "map[total:2]", true: "<nil>"} {
		j := joinWith(t, Options{OwnsControlPlane: !beside, Beside: beside})
		j.must(t, "POST", pools, `{"apiVersion":"crd.antrea.io/v1beta1","kind":"ExternalIPPool","metadata":{"name":"p"},
			"spec":{"nodeSelector":{},"ipRanges":[{"start":"172.18.0.50","end":"172.18.0.51"}]}}`)
		j.sync()
		j.Expect(j.field(pools+"/p", "status", "usage")).To(Equal(status))
	}
}

var churn = flag.Int("churn", 900, "how many Pods come and go in TestDeletedPodsAreForgotten")

// The limit on heap growth is far below the total size of the Pods, and above the noise from buffers.
func TestDeletedPodsAreForgotten(t *testing.T) {
	slow.Test(t)
	j := joinFake(t)
	const services = "/api/v1/namespaces/default/services"
	j.must(t, "POST", services, `{"apiVersion":"v1","kind":"Service","metadata":{"name":"s"},
		"spec":{"clusterIP":"10.96.0.2","clusterIPs":["10.96.0.2"],"ipFamilies":["IPv4"],"type":"ClusterIP",
		"selector":{"app":"a"},"ports":[{"port":80,"targetPort":80,"protocol":"TCP"}]}}`)
	const batch, limitBytes = 25, 300_000
	made := 0
	heapAfter := func(batches int) int64 {
		for range batches {
			for i := range batch {
				j.create(fmt.Sprint("p", made+i))
			}
			j.sync()
			for range batch {
				j.must(t, "DELETE", fmt.Sprint(pods, "/p", made), "")
				made++
			}
		}
		j.sync()
		// The simulator drops its history once a second.
		j.Eventually(func() int {
			j.nodes.Lock()
			defer j.nodes.Unlock()
			return len(j.nodes.world.Node("n1").MarkedJournal())
		}).Should(BeZero())
		j.dropHistory()
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // the first collection only moves the contents of sync.Pools
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heapAfter(12) // by then each address of the node was used once
	after := heapAfter(*churn / batch)
	t.Logf("the heap had %d kB before %d Pods, and %d kB after them", before/1000, *churn, after/1000)
	j.Expect(after - before).To(BeNumerically("<", limitBytes))
}

// A Pod's Secret is missing, and then only its key. The Pod waits for them only with Options.Strict.
func TestMissingSecret(t *testing.T) {
	t.Parallel() // it waits for the kubelet's retries
	const secrets, events = "/api/v1/namespaces/default/secrets", "/api/v1/namespaces/default/events"
	for strict, phase := range map[bool]string{false: "Running", true: "<nil>"} {
		j := joinWith(t, Options{OwnsControlPlane: true, LongRunning: true, Strict: strict})
		j.must(t, "POST", pods, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"},"spec":{"nodeName":"n1",
			"volumes":[{"name":"v","configMap":{"name":"absent","optional":true}}],"containers":[{"name":"c",
			"env":[{"name":"P","valueFrom":{"secretKeyRef":{"name":"db","key":"password"}}}]}]}}`)
		reported := func() string {
			_, list := j.do("GET", events, nil)
			data, _ := json.Marshal(list) // it came from JSON
			return strings.ReplaceAll(string(data), `\"`, `"`)
		}
		j.Eventually(reported).Should(ContainSubstring(`secret "db" not found`))
		j.sync()
		j.Expect(j.phase("a")).To(Equal(phase))
		if !strict {
			continue
		}
		j.must(t, "POST", secrets, `{"apiVersion":"v1","kind":"Secret","metadata":{"name":"db"},"data":{"user":""}}`)
		j.Eventually(reported).Should(ContainSubstring(`secret "db" has no key "password"`))
		j.must(t, "PATCH", secrets+"/db", `{"data":{"password":""}}`)
		j.Eventually(j.phase).WithArguments("a").Should(Equal("Running"))
	}
}

func TestAProbeOnAnUnknownPortNeverSucceeds(t *testing.T) {
	j := joinFake(t)
	for port, ready := range map[string]string{"http": "True", "htpp": "False"} {
		j.must(t, "POST", pods, `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"`+port+`"},"spec":{"nodeName":"n1",
			"containers":[{"name":"c","ports":[{"name":"http","containerPort":80}],
			"readinessProbe":{"httpGet":{"port":"`+port+`"}}}]}}`)
		j.sync()
		j.Expect(j.field(pods+"/"+port, "status", "conditions")).To(ContainSubstring("status:" + ready + " type:Ready"))
	}
}

// A connection is recorded, and then virtual time jumps ahead by minutes.
func TestConnectionsKeepTheirTimes(t *testing.T) {
	j := joinFake(t)
	j.create("a")
	j.create("b")
	j.sync()
	j.Expect(j.nodes.Connections("n1", flowrecord.Query{Watch: true})).Error().NotTo(HaveOccurred())
	before := time.Now()
	j.nodes.Lock()
	step, _ := lang.ParseStep("probe default/a -> default/b:8080 expect ok")
	j.Expect(j.nodes.Live.Do(lang.Line{Number: 1, Step: step})).To(Succeed())
	j.Expect(j.nodes.world.Advance(5 * time.Minute)).To(Succeed())
	j.nodes.Unlock()
	page, err := j.nodes.Connections("n1", flowrecord.Query{})
	j.Expect(page.Records, err).NotTo(BeEmpty())
	j.Expect(page.Records[0].Time).To(BeTemporally("~", before, time.Second+time.Since(before)))
}
