//go:build linux

package operator

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	. "github.com/onsi/gomega"
)

// The two example charts differ only in preStop. The tank predicts that a rollout of the first loses connections and
// that a rollout of the second does not. This test checks both predictions with a real kubelet and real containers.
func TestRollout(t *testing.T) {
	for _, chart := range []string{"abrupt", "graceful"} {
		t.Run(chart, func(t *testing.T) {
			c := newShop(t)
			c.run("helm install web ../../../examples/rollout/" + chart + " -n shop --wait --timeout 2m")
			c.run(`kubectl -n shop patch service web -p '{"spec": {"type": "NodePort"}}'`)
			nodePort := c.run("kubectl -n shop get service web -o jsonpath={..nodePort}")
			url := "http://192.168.77.1:" + nodePort + "/hostname"
			c.Eventually(func() error { _, err := get(url); return err }, time.Minute).Should(Succeed())

			const rollouts, replicas = 3, 2
			got := sendTrafficDuring(url, func(reached func() int) {
				for i := 0; ; i++ {
					// A client waits for seconds on a lost connection, and could miss a whole rollout meanwhile.
					c.Eventually(reached, time.Minute).Should(Equal((i+1)*replicas), "the traffic reaches each Pod")
					if i == rollouts {
						return
					}
					c.run("kubectl -n shop rollout restart deployment/web")
					c.run("kubectl -n shop rollout status deployment/web --timeout=2m")
					const countPods = "kubectl -n shop get pods -l app=web -o name | wc -l"
					c.Eventually(c.run, time.Minute).WithArguments(countPods).
						Should(Equal(fmt.Sprint(replicas)), "the old Pods are gone")
				}
			})
			t.Logf("%d Pods answered %d connections, and %d were lost", len(got.pods), got.answered, len(got.lost))
			if chart == "graceful" {
				c.Expect(got.lost).To(BeEmpty())
			} else {
				c.Expect(got.lost).NotTo(BeEmpty())
			}
		})
	}
}

type trafficResult struct {
	answered int
	pods     map[string]bool
	lost     []error
}

// sendTrafficDuring requests url on new connections, from several clients, until work returns. The function passed to
// work returns how many different Pods have replied so far.
func sendTrafficDuring(url string, work func(reached func() int)) *trafficResult {
	r := &trafficResult{pods: map[string]bool{}}
	var mu sync.Mutex
	var clients sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	defer clients.Wait()
	defer stop()
	for range 4 {
		clients.Go(func() {
			for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
				pod, err := get(url)
				mu.Lock()
				if err != nil {
					r.lost = append(r.lost, err)
				} else {
					r.answered++
					r.pods[pod] = true
				}
				mu.Unlock()
			}
		})
	}
	work(func() int {
		mu.Lock()
		defer mu.Unlock()
		return len(r.pods)
	})
	return r
}

// get returns the body of url, on a new connection.
func get(url string) (string, error) {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}
