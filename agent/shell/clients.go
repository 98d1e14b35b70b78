package shell

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/record"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
)

// Requests a second, and at once, that a process sends to the API server: as a kubelet's. With client-go's defaults (5
// and 10) the statuses of many Egresses would wait.
const (
	apiQPS   = 50
	apiBurst = 100
)

// A connection to the API server on which nothing comes is asked after pingAfter and given up pingTimeout later; with
// client-go's defaults (30 and 15 s) a server that was away would be heard of a minute after it is back.
const (
	dialTimeout = 3 * time.Second
	pingAfter   = 10 * time.Second
	pingTimeout = 5 * time.Second
)

// setHTTP2PingTimeouts tells client-go, which reads it from the environment. What is set there already counts.
func setHTTP2PingTimeouts() error {
	for name, d := range map[string]time.Duration{"HTTP2_READ_IDLE_TIMEOUT_SECONDS": pingAfter,
		"HTTP2_PING_TIMEOUT_SECONDS": pingTimeout} {
		if _, set := os.LookupEnv(name); !set {
			if err := os.Setenv(name, strconv.Itoa(int(d.Seconds()))); err != nil {
				return err
			}
		}
	}
	return nil
}

// bufferedWatches reads watches in large pieces. client-go reads one event at a time, and HTTP/2 then sends a window
// update for every 4 KB: thousands of packets when an agent starts.
type bufferedWatches struct{ next http.RoundTripper }

const watchBufferBytes = 128 << 10

func (t bufferedWatches) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(req)
	if err == nil && req.URL.Query().Has("watch") {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{bufio.NewReaderSize(resp.Body, watchBufferBytes), resp.Body}
	}
	return resp, err
}

// WrappedRoundTripper lets client-go find the connections.
func (t bufferedWatches) WrappedRoundTripper() http.RoundTripper { return t.next }

// Clients are a process's ways to the API server.
type Clients struct {
	Config   *rest.Config
	Kube     kubernetes.Interface
	CRD      clientset.Interface
	Dynamic  dynamic.Interface    // for ClusterNetworkPolicies
	Recorder record.EventRecorder // of Kubernetes Events
	events   record.EventBroadcaster
}

// Connect makes the clients of a component that runs on a host, from a kubeconfig file or, without one, from the
// Pod's service account. It does not ask the API server: that may come later. Close ends them.
func Connect(kubeconfig, component, host string) (*Clients, error) {
	c := &Clients{}
	var err error
	if c.Config, err = clientcmd.BuildConfigFromFlags("", kubeconfig); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	c.Config.QPS = apiQPS
	c.Config.Burst = apiBurst
	c.Config.Dial = (&net.Dialer{Timeout: dialTimeout, KeepAlive: pingAfter}).DialContext
	c.Config.Wrap(func(next http.RoundTripper) http.RoundTripper { return bufferedWatches{next} })
	if err := setHTTP2PingTimeouts(); err != nil {
		return nil, err
	}
	if c.Kube, err = kubernetes.NewForConfig(c.Config); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	if c.CRD, err = clientset.NewForConfig(c.Config); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	if c.Dynamic, err = dynamic.NewForConfig(c.Config); err != nil {
		return nil, fmt.Errorf("API server: %w", err)
	}
	if err := v1beta1.AddToScheme(scheme.Scheme); err != nil {
		return nil, err
	}
	c.events = record.NewBroadcaster()
	c.events.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: c.Kube.CoreV1().Events("")})
	c.Recorder = c.events.NewRecorder(scheme.Scheme, corev1.EventSource{Component: component, Host: host})
	return c, nil
}

// Close ends the recording of Events.
func (c *Clients) Close() { c.events.Shutdown() }
