package shell_test

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"

	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/shell"
)

// fakeSubject is a shell.Subject that is ready if why is empty.
type fakeSubject struct{ why string }

func (*fakeSubject) Status() agent.Status { return agent.Status{} }
func (s *fakeSubject) Ready() bool        { return s.why == "" }
func (s *fakeSubject) Unready() string    { return s.why }

// kube-proxy still holds the health port at first. Once the port is free, the agent serves it, and returns 503 until it
// is ready.
func TestProxyHealth(t *testing.T) {
	kubeProxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := kubeProxy.Addr().String()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	q := shell.NewQueue()
	subject := &fakeSubject{why: "waiting for EndpointSlices to sync"}
	go q.Run(ctx)
	i := &shell.Inspector{Queue: q, Subject: subject}
	ended := make(chan struct{})
	go func() {
		i.ServeProxyHealth(ctx, address, time.Millisecond, klog.Background())
		close(ended)
	}()
	time.Sleep(10 * time.Millisecond) // some tries
	_ = kubeProxy.Close()

	answers := func(path string, want int) {
		t.Helper()
		got := 0
		end := time.Now().Add(10 * time.Second)
		for ; got != want && time.Now().Before(end); time.Sleep(time.Millisecond) {
			if resp, err := http.Get("http://" + address + path); err == nil {
				got = resp.StatusCode
				_ = resp.Body.Close()
			}
		}
		if got != want {
			t.Errorf("the port answers %d, want %d", got, want)
		}
	}
	answers("/healthz", http.StatusServiceUnavailable)
	answers("/livez", http.StatusServiceUnavailable)
	q.Do(ctx, func() { subject.why = "" })
	answers("/healthz", http.StatusOK)
	answers("/livez", http.StatusOK)
	cancel()
	<-ended
	if l, err := net.Listen("tcp", address); err != nil {
		t.Errorf("the port is not free after the end: %v", err)
	} else {
		_ = l.Close()
	}
}
